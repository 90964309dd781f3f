//! Names of the metrics of `proxy` and `pgbouncer`.

pub const LISTENING: &str = "patroni_proxy_listening";
pub const LIMIT: &str = "patroni_proxy_max_connections";
pub const CONNECTIONS: &str = "patroni_proxy_connections";
pub const WAITING: &str = "patroni_proxy_waiting_connections";
pub const SERVERS: &str = "patroni_proxy_servers";
pub const ENDED: &str = "patroni_proxy_connections_total";
pub const CONNECT_FAILURES: &str = "patroni_proxy_connect_failures_total";
pub const BYTES: &str = "patroni_proxy_bytes_total";
pub const SESSIONS: &str = "patroni_proxy_sessions";
pub const SESSIONS_MOVED: &str = "patroni_proxy_sessions_moved_total";
pub const SESSIONS_CLOSED: &str = "patroni_proxy_sessions_closed_total";
pub const RESPONDING: &str = "patroni_proxy_responding_members";
pub const PAUSED: &str = "patroni_pgbouncer_paused";
pub const IN_SYNC: &str = "patroni_pgbouncer_in_sync";
pub const PAUSES: &str = "patroni_pgbouncer_pauses_total";

const GAUGES: [(&str, &str); 9] = [
    (LISTENING, "1 if the proxy port is listening on its configured address, else 0."),
    (LIMIT, "Effective limit on the proxy's client connections."),
    (CONNECTIONS, "Open connections from the proxy to servers, by port and member."),
    (WAITING, "Clients that are waiting for a server, by port."),
    (SERVERS, "Servers that qualify for new connections, by port."),
    (SESSIONS, "Clients of the session port."),
    (RESPONDING, "Members whose REST API responds to patroni connect."),
    (PAUSED, "1 while the agent holds the pools paused, else 0."),
    (IN_SYNC, "1 if the last update of PgBouncer succeeded, else 0."),
];

const COUNTERS: [(&str, &str); 6] = [
    (ENDED, "Closed client connections, by port and result."),
    (CONNECT_FAILURES, "Failed attempts to connect to a server, by member."),
    (BYTES, "Bytes relayed by port and direction."),
    (SESSIONS_MOVED, "Sessions that have continued on the next primary."),
    (SESSIONS_CLOSED, "Sessions that could not continue, by reason."),
    (PAUSES, "Pauses of the pools by result."),
];

/// Gives the metrics their help texts.
pub fn describe() {
    for (name, meaning) in GAUGES {
        metrics::describe_gauge!(name, meaning);
    }
    for (name, meaning) in COUNTERS {
        metrics::describe_counter!(name, meaning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_every_metric() {
        let page = include_str!("../../docs/operating/clients.md");
        for (kind, family) in [("gauge", &GAUGES[..]), ("counter", &COUNTERS[..])] {
            for (name, _) in family {
                assert!(page.contains(&format!("| `{name}` | {kind} |")), "{name}");
            }
        }
    }
}
