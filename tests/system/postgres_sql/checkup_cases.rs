//! What a checkup costs the server.

use super::node::{Node, as_postgres};
use super::{eventually, sql};
use patroni::postgres::MonitorControl;
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use std::time::Duration;

#[apply(system_test)]
fn checkups_leave_one_backend_on_a_locked_database_and_log_no_statement() {
    as_postgres(tokio::task::LocalSet::new().run_until(async {
        let node = Node::primary("primary").await;
        let server = &node.server;
        sql(server, "ALTER ROLE CURRENT_USER SET log_statement = 'all'").await;
        let holder = local::open(&server.instance, &SessionOptions::unlimited()).await.unwrap();
        holder.query_within("BEGIN; ALTER DATABASE template1 RENAME TO locked", Duration::from_secs(60)).await.unwrap();
        let unchecked = async || server.checkup().await.host.map(|host| host.unchecked_databases);
        for _ in 0..3 {
            eventually("the other database", unchecked, |count| *count == Some(1)).await;
        }
        assert_eq!(sql(server, "SELECT count(*) FROM pg_locks WHERE NOT granted").await, "1");
        drop(holder);
        eventually("both databases", unchecked, |count| *count == Some(0)).await;
        let left = async || sql(server, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'template1'").await;
        eventually("the end of the late session", left, |count| count == "0").await;
        let log = std::fs::read_to_string(node.dir.path().join("log")).unwrap();
        assert!(log.contains("RENAME TO") && !log.contains("pg_ls_waldir") && !log.contains("pg_collation"), "{log}");
    }));
}
