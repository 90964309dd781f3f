//! SQL on connections that stay open. Starting psql for each query would take more CPU time than the cluster does.

use crate::common::signal;
use std::future::poll_fn;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// `statement_timeout` ends neither the wait for a synchronous standby nor that for a frozen backend.
const QUERY_TIMEOUT: Duration = Duration::from_secs(180);

/// The idle superuser sessions on one server.
#[derive(Default)]
pub struct Sessions(Mutex<Vec<Session>>);

impl Sessions {
    /// Behaves like `psql -At -c`: columns are separated by `|`, and notices follow the rows.
    pub fn run(&self, port: u16, data_dir: &Path, sql: &str) -> Result<String, String> {
        let postmaster = accepting_postmaster(data_dir);
        let idle = self.0.lock().unwrap().pop();
        // A backend can respond when a new client would be refused, so the postmaster is checked too.
        let is_usable = |session: &Session| session.postmaster == postmaster && session.query("DISCARD ALL").is_ok();
        let session = match idle.filter(is_usable) {
            Some(session) => session,
            None => Session::open(port, postmaster)?,
        };
        let result = session.query(sql);
        if postmaster.is_some() && !session.client.is_closed() {
            self.0.lock().unwrap().push(session);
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

struct Session {
    client: Client,
    runtime: Runtime,
    notices: Arc<Mutex<Vec<String>>>,
    postmaster: Option<u32>,
}

impl Session {
    fn open(port: u16, postmaster: Option<u32>) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let dsn = format!(
            "host=127.0.0.1 port={port} user=postgres password=super application_name=test \
             options='-c statement_timeout=60s'"
        );
        let (client, mut connection) =
            runtime.block_on(within(CONNECT_TIMEOUT, tokio_postgres::connect(&dsn, NoTls)))?;
        let notices = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&notices);
        runtime.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                if let AsyncMessage::Notice(notice) = message {
                    received.lock().unwrap().push(notice.to_string());
                }
            }
        });
        Ok(Self { client, runtime, notices, postmaster })
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        let mut lines = Vec::new();
        self.notices.lock().unwrap().clear();
        for message in self.runtime.block_on(within(QUERY_TIMEOUT, self.client.simple_query(sql)))? {
            if let SimpleQueryMessage::Row(row) = message {
                let columns: Vec<&str> = (0..row.len()).map(|column| row.get(column).unwrap_or_default()).collect();
                lines.push(columns.join("|"));
            }
        }
        lines.append(&mut self.notices.lock().unwrap());
        Ok(lines.join("\n").trim_end().to_owned())
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T, String> {
    let result = tokio::time::timeout(limit, work).await.map_err(|_| format!("no response in {limit:?}"))?;
    result.map_err(|error| format!("{:#}", anyhow::Error::new(error)))
}
