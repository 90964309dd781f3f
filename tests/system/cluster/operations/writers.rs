//! Clients that insert into the table `acknowledged`.

use crate::cluster::harness::sql::Sessions;
use crate::cluster::harness::{Cluster, Node};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

static NEXT_ROW: AtomicU64 = AtomicU64::new(100);

/// One client for each server, so a second primary would acknowledge rows that are missing afterwards. They stop when
/// this is dropped.
pub struct Writers(Arc<Mutex<Vec<String>>>);

impl Writers {
    pub fn start(cluster: &Cluster) -> Self {
        let rows = Arc::<Mutex<Vec<String>>>::default();
        for node in &cluster.nodes {
            let (rows, port, data_dir) = (Arc::downgrade(&rows), node.pg_port, node.data_dir.clone());
            std::thread::spawn(move || {
                let sessions = Sessions::default();
                while rows.strong_count() > 0 {
                    let row = NEXT_ROW.fetch_add(1, Ordering::Relaxed);
                    let result = sessions.run(port, &data_dir, &format!("INSERT INTO acknowledged VALUES ({row})"));
                    // A warning says that the commit was not replicated.
                    if let (Ok(""), Some(rows)) = (result.as_deref(), rows.upgrade()) {
                        rows.lock().unwrap().push(row.to_string());
                    }
                    std::thread::sleep(Duration::from_millis(250));
                }
            });
        }
        Self(rows)
    }

    /// Checks that some rows were acknowledged, and that the primary has all of them.
    #[track_caller]
    pub fn check(&self, cluster: &Cluster, primary: &Node) {
        cluster.wait("an acknowledged row", 60, || !self.0.lock().unwrap().is_empty());
        let rows = self.0.lock().unwrap().clone();
        let count = format!("SELECT count(*) FROM acknowledged WHERE id = ANY('{{{}}}')", rows.join(","));
        assert_eq!(primary.sql(&count), Ok(rows.len().to_string()), "{}", cluster.logs());
    }
}
