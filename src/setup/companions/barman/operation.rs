//! Runs one Barman operation to completion.

use super::super::log::Log;
use super::api::{Api, Status};
use serde_json::Value;
use std::time::Duration;

pub struct Operation {
    /// The name used in the log.
    pub name: &'static str,
    /// Patroni's method name for the request, used in the log.
    pub method: &'static str,
    /// The request body.
    pub body: Value,
    /// The polling interval.
    pub wait: Duration,
}

pub enum End {
    Done,
    Failed,
    /// The API was unreachable or its response was invalid.
    NotAsked,
}

impl Operation {
    /// Starts the operation and waits without a timeout. The agent terminates this program to cancel the wait.
    pub async fn run(&self, api: &Api<'_>, server: &str, log: &Log) -> End {
        let name = self.name;
        let id = match api.create(server, self.method, &self.body).await {
            Ok(id) => id,
            Err(reason) => {
                log.error(format_args!("An issue was faced while trying to create a {name} operation: {reason}"));
                return End::NotAsked;
            }
        };
        log.info(format_args!("Created the {name} operation with ID {id}"));
        let title = format!("{}{}", name[..1].to_uppercase(), &name[1..]);
        loop {
            match api.status(server, &id).await {
                Ok(Status::InProgress) => log.info(format_args!("{title} operation {id} is still in progress")),
                Ok(Status::Done) => {
                    log.info(format_args!("{title} operation finished successfully."));
                    return End::Done;
                }
                Ok(Status::Failed) => {
                    log.error(format_args!("{title} operation failed."));
                    return End::Failed;
                }
                Err(_) => {
                    log.error("Maximum number of retries exceeded, exiting.");
                    return End::NotAsked;
                }
            }
            tokio::time::sleep(self.wait).await;
        }
    }
}
