//! SQL on connections that stay open. Starting psql for each query would take more CPU time than the cluster does.

use crate::common::session::{Session, SessionOptions};
use crate::common::signal;
use std::path::Path;
use std::sync::Mutex;

/// The idle superuser sessions on one server, each with the PID of its postmaster.
#[derive(Default)]
pub struct Sessions(Mutex<Vec<(Session, Option<u32>)>>);

impl Sessions {
    /// Runs [`Session::query`] on an idle session or a new one.
    pub fn run(&self, port: u16, data_dir: &Path, sql: &str) -> Result<String, String> {
        let postmaster = accepting_postmaster(data_dir);
        let idle = self.0.lock().unwrap().pop();
        // A backend can respond when a new client would be refused, so the postmaster is checked too.
        let is_usable =
            |(session, pid): &(Session, Option<u32>)| *pid == postmaster && session.query("DISCARD ALL").is_ok();
        let session = match idle.filter(is_usable) {
            Some((session, _)) => session,
            None => Session::open(port, SessionOptions::DEFAULT)?,
        };
        let result = session.query(sql);
        if postmaster.is_some() && !session.is_closed() {
            self.0.lock().unwrap().push((session, postmaster));
        }
        result
    }

    /// Makes the next query log in again.
    pub fn close(&self) {
        self.0.lock().unwrap().clear();
    }
}

fn accepting_postmaster(data_dir: &Path) -> Option<u32> {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid = text.lines().next()?.parse().ok()?;
    (text.lines().nth(7)?.trim() == "ready" && signal::runs(pid)).then_some(pid)
}
