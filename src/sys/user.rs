//! Operating system users.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

/// The user with this name in `/etc/passwd`.
#[must_use]
pub fn account(name: &str) -> Option<Account> {
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next()? == name;
        let numbers = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        found.then_some(Account { uid: numbers.0, gid: numbers.1 })
    })
}

/// The name of the effective user, if it has one.
#[must_use]
pub fn user_name() -> Option<String> {
    let id = rustix::process::geteuid().as_raw().to_string();
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let named = text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == id).then(|| name.to_owned())
    });
    // Users of a directory service are not in the file.
    named.or_else(|| ["LOGNAME", "USER"].into_iter().find_map(|v| std::env::var(v).ok().filter(|n| !n.is_empty())))
}

#[cfg(test)]
mod tests {
    #[test]
    fn root_is_known() {
        assert_eq!(super::account("root"), Some(super::Account { uid: 0, gid: 0 }));
        assert_eq!(super::account("no such user"), None);
    }

    #[test]
    fn the_current_user_has_a_name() {
        let output = std::process::Command::new("id").arg("-un").output().unwrap();
        assert_eq!(super::user_name().as_deref(), Some(String::from_utf8_lossy(&output.stdout).trim()));
    }
}
