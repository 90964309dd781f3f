//! Queries on the cluster view and its members.

use super::{Cluster, Member, PgState, Role, Upstream, conn_kwargs};
use indexmap::IndexMap;

impl Cluster {
    /// Whether the DCS has no keys for this cluster.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The lowest agent version among the members that publish one.
    #[must_use]
    pub fn min_version(&self) -> Option<Vec<u32>> {
        self.members.iter().filter_map(Member::version).min()
    }
}

impl Member {
    /// Whether the member reports that its server accepts connections.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.data.state == Some(PgState::Running)
    }

    /// Whether the member reports the primary role.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.data.role == Some(Role::Primary)
    }

    /// Only this implementation publishes `reserves_timelines`.
    #[must_use]
    pub fn runs_python(&self) -> bool {
        self.data.reserves_timelines != Some(true)
    }

    /// Whether the member has the `clonefrom` tag and a `conn_url`.
    #[must_use]
    pub fn clonefrom(&self) -> bool {
        self.data.tags.clonefrom() && self.data.conn_url.is_some()
    }

    /// The agent's version, if all its parts are numeric.
    #[must_use]
    pub fn version(&self) -> Option<Vec<u32>> {
        self.data.version.as_deref()?.split('.').map(|part| part.parse().ok()).collect()
    }

    /// libpq keywords from the member's `conn_url`.
    #[must_use]
    pub fn conn_kwargs(&self) -> Option<IndexMap<String, String>> {
        conn_kwargs(self.data.conn_url.as_deref()?)
    }

    /// The member as a server to stream from. `None` if it has no valid `conn_url`.
    #[must_use]
    pub fn upstream(&self, slot: Option<String>) -> Option<Upstream> {
        let mut conn = self.conn_kwargs()?;
        // The connection uses the replication user and no database.
        conn.retain(|keyword, _| !matches!(keyword.as_str(), "dbname" | "user" | "password"));
        Some(Upstream { name: self.name.to_string(), conn, slot, recovery: IndexMap::new(), is_member: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Leader, MemberData, MemberTags, Revision};
    use serde_json::json;

    fn member(name: &str, clonefrom: bool, state: PgState) -> Member {
        Member {
            name: name.into(),
            revision: Revision(1),
            own_session: false,
            data: MemberData {
                conn_url: Some(format!("postgres://{name}:5433/postgres")),
                state: Some(state),
                tags: MemberTags(json!({"clonefrom": clonefrom}).as_object().cloned().unwrap()),
                ..MemberData::default()
            },
        }
    }

    fn cluster() -> Cluster {
        Cluster {
            leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
            members: vec![
                member("a", true, PgState::Running),
                member("b", true, PgState::Running),
                member("c", true, PgState::Stopped),
                member("d", false, PgState::Running),
                member("e", true, PgState::Running),
            ],
            ..Cluster::default()
        }
    }

    #[test]
    fn a_member_is_an_upstream_by_host_and_port() {
        let upstream = member("b", false, PgState::Running).upstream(Some("s".into())).unwrap();
        assert_eq!(serde_json::to_string(&upstream.conn).unwrap(), r#"{"host":"b","port":"5433"}"#);
        assert!(upstream.is_member && upstream.slot.as_deref() == Some("s"));
    }

    #[test]
    fn the_oldest_agent_is_found() {
        let mut c = cluster();
        for (m, version) in c.members.iter_mut().zip(["4.1.5", "2.0.2", "4.0", "x.1", "3.3.2"]) {
            m.data.version = Some(version.into());
        }
        assert_eq!(c.min_version(), Some(vec![2, 0, 2]));
        assert_eq!(Cluster::default().min_version(), None);
    }
}
