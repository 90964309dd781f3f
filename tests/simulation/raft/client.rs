//! A client like an agent's: it tries the local node first, then the others, and retries a write unchanged.

use super::world::World;
use patroni::dcs::raft::TransportError;
use patroni::dcs::raft::protocol::{
    Action, Applied, Command, Envelope, Failure, Item, Request, Response, SessionLease,
};
use std::time::Duration;
use tokio::time::sleep;

pub struct Client {
    pub world: World,
    /// The nodes' addresses, starting with the local one.
    pub addresses: Vec<String>,
}

impl Client {
    pub fn new(world: &World, addresses: &[String], beside: usize) -> Self {
        let mut addresses = addresses.to_vec();
        addresses.swap(0, beside);
        Self { world: world.clone(), addresses }
    }

    async fn ask(&self, request: Request, time_limit: Duration) -> Result<Response, Failure> {
        let deadline = self.world.clock.mono() + time_limit;
        let mut is_unclear = false;
        for address in self.addresses.iter().cycle() {
            let left = deadline.since(self.world.clock.mono());
            if left.is_zero() {
                break;
            }
            let part = (time_limit / 2).min(left);
            match self.world.ask(&self.addresses[0], address, &Envelope::new(part, request.clone())).await {
                Ok(Response::Failed(Failure::Unknown(_))) | Err(TransportError::Lost(_)) => is_unclear = true,
                Ok(Response::Failed(Failure::NotDone(_))) | Err(TransportError::NotSent(_)) => {}
                Ok(Response::Failed(failure)) => return Err(failure),
                Ok(response) => return Ok(response),
            }
            sleep(Duration::from_millis(50)).await;
        }
        let reason = "no response in time".to_owned();
        Err(if is_unclear { Failure::Unknown(reason) } else { Failure::NotDone(reason) })
    }

    pub async fn write(&self, command: Command, time_limit: Duration) -> Result<Applied, Failure> {
        match self.ask(Request::Write(command), time_limit).await? {
            Response::Applied(applied) => Ok(applied),
            response => panic!("{response:?}"),
        }
    }

    pub async fn act(
        &self,
        session: Option<SessionLease>,
        action: Action,
        time_limit: Duration,
    ) -> Result<Applied, Failure> {
        let writer = session.map_or(0, |session| session.id);
        self.write(Command { id: fastrand::u64(..), writer, session, action }, time_limit).await
    }

    /// Revision and keys.
    pub async fn read(&self, time_limit: Duration) -> Result<(u64, Vec<Item>), Failure> {
        match self.ask(Request::Read { prefix: "/".to_owned() }, time_limit).await? {
            Response::Items { revision, items } => Ok((revision, items)),
            response => panic!("{response:?}"),
        }
    }
}
