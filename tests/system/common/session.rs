//! A blocking superuser connection to PostgreSQL on the loopback address.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

/// How to connect, and how long to wait.
#[derive(Clone, Copy)]
pub struct SessionOptions {
    pub password: &'static str,
    pub connect_timeout: Duration,
    /// `statement_timeout` ends neither the wait for a synchronous standby nor that for a frozen backend.
    pub query_timeout: Duration,
}

impl SessionOptions {
    /// For the clusters of `cluster::harness`.
    pub const DEFAULT: Self =
        Self { password: "super", connect_timeout: Duration::from_secs(20), query_timeout: Duration::from_secs(180) };
}

pub struct Session {
    client: Client,
    runtime: Runtime,
    notices: Arc<Mutex<Vec<String>>>,
    query_timeout: Duration,
}

impl Session {
    pub fn open(port: u16, options: SessionOptions) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let SessionOptions { password, connect_timeout, query_timeout } = options;
        let dsn = format!(
            "host=127.0.0.1 port={port} user=postgres password={password} application_name=test \
             options='-c statement_timeout=60s'"
        );
        let (client, mut connection) =
            runtime.block_on(within(connect_timeout, tokio_postgres::connect(&dsn, NoTls)))?;
        let notices = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&notices);
        runtime.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                if let AsyncMessage::Notice(notice) = message {
                    received.lock().unwrap().push(notice.to_string());
                }
            }
        });
        Ok(Self { client, runtime, notices, query_timeout })
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Behaves like `psql -At -c`: columns are separated by `|`, and notices follow the rows.
    pub fn query(&self, sql: &str) -> Result<String, String> {
        let mut lines = Vec::new();
        self.notices.lock().unwrap().clear();
        for message in self.runtime.block_on(within(self.query_timeout, self.client.simple_query(sql)))? {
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
