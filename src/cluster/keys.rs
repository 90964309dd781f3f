//! The layout of a cluster's keys in the DCS.

/// The key layout of one cluster: `/<namespace>/<scope>/...`. Repeated slashes are collapsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    base: String,
}

impl Keys {
    /// The layout for a namespace (default `service`) and a scope.
    #[must_use]
    pub fn new(namespace: &str, scope: &str) -> Self {
        let parts = namespace.split('/').chain(scope.split('/')).filter(|p| !p.is_empty());
        Self { base: parts.map(|p| format!("/{p}")).collect() }
    }

    /// The layout for one group of a Citus cluster. Each group has its own prefix.
    #[must_use]
    pub fn of_group(&self, group: u32) -> Self {
        Self { base: format!("{}/{group}", self.base) }
    }

    /// This layout under an additional prefix.
    #[must_use]
    pub fn below(&self, folder: &str) -> Self {
        Self::new(folder, &self.base)
    }

    /// The prefix of all keys, with a trailing slash.
    #[must_use]
    pub fn prefix(&self) -> String {
        self.key("")
    }

    /// A key below the prefix ("leader", "config", "initialize", "status", "failover", "sync", "history", "failsafe").
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        [&self.base, "/", name].concat()
    }

    #[must_use]
    pub fn member(&self, name: &str) -> String {
        [&self.base, "/members/", name].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_slashes_collapse() {
        for namespace in ["service", "/service/", "//service"] {
            let keys = Keys::new(namespace, "demo");
            assert_eq!(keys.prefix(), "/service/demo/");
            assert_eq!(keys.key("leader"), "/service/demo/leader");
            assert_eq!(keys.member("a"), "/service/demo/members/a");
        }
        assert_eq!(Keys::new("/a//b/", "/c").prefix(), "/a/b/c/");
        assert_eq!(Keys::new("service", "demo").of_group(10).key("leader"), "/service/demo/10/leader");
    }
}
