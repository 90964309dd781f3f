//! A node as an agent hosts it: on its own thread, with a real file, in real time.

use async_trait::async_trait;
use patroni::clock::Clock;
use patroni::dcs::raft::protocol::{Action, Command, Envelope, Expect, Failure, Request, Response};
use patroni::dcs::raft::{Node, NodeError, NodeOptions, Service, Transport, TransportError};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

const TIME_LIMIT: Duration = Duration::from_secs(30);

struct Nobody;

#[async_trait]
impl Transport for Nobody {
    async fn ask(&self, address: &str, _: &Envelope) -> Result<Response, TransportError> {
        Err(TransportError::NotSent(format!("{address} is not there")))
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

async fn open(folder: &Path) -> Result<Arc<Node>, NodeError> {
    let options = NodeOptions::new("127.0.0.1:2380".to_owned(), vec![], folder.to_owned());
    Node::open(options, Clock::system(), Arc::new(Nobody)).await
}

/// Runs a node on its own thread until it is stopped.
fn hosted(folder: &Path) -> (Arc<Node>, Sender<()>, std::thread::JoinHandle<()>) {
    let ((sender, receiver), (end, ended)) = (channel(), channel());
    let folder = folder.to_owned();
    let thread = std::thread::spawn(move || {
        let runtime = runtime();
        let node = runtime.block_on(open(&folder)).unwrap();
        sender.send(Arc::clone(&node)).unwrap();
        runtime.block_on(async {
            tokio::task::spawn_blocking(move || ended.recv().unwrap()).await.unwrap();
            node.close().await;
        });
    });
    (receiver.recv().unwrap(), end, thread)
}

#[test]
fn it_serves_other_threads_and_its_file_is_free_when_it_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    for run in 0..3 {
        let (node, end, thread) = hosted(folder.path());
        runtime().block_on(async {
            let second = open(folder.path()).await.err().unwrap();
            assert_eq!(second, NodeError::InUse(folder.path().join("127.0.0.1:2380.redb")));
            let put =
                Action::Put { key: format!("/{run}"), value: String::new(), expect: Expect::Absent, bound: false };
            let command = Command { id: run, writer: 0, session: None, action: put };
            let response = node.serve(Envelope::new(TIME_LIMIT, Request::Write(command))).await;
            assert!(matches!(response, Response::Applied(Ok(revision)) if revision == run + 1), "{response:?}");
            end.send(()).unwrap();
            thread.join().unwrap();
            // Requests to the stopped node fail immediately.
            let response = node.serve(Envelope::new(TIME_LIMIT, Request::Status)).await;
            assert!(matches!(response, Response::Failed(Failure::NotDone(_) | Failure::Unknown(_))), "{response:?}");
        });
    }
}

#[test]
fn a_foreign_file_is_reported_and_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("127.0.0.1:2380.redb");
    std::fs::write(&path, "a letter to my mother").unwrap();
    let error = runtime().block_on(open(folder.path())).err().unwrap();
    assert!(error.to_string().starts_with(path.to_str().unwrap()), "{error}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "a letter to my mother");
}

/// A full disk or a crash may leave a length without content.
#[test]
fn what_is_left_of_a_file_in_the_making_does_not_matter() {
    let folder = tempfile::tempdir().unwrap();
    let draft = folder.path().join("127.0.0.1:2380.new");
    std::fs::write(&draft, [0; 5000]).unwrap();
    let (_node, end, thread) = hosted(folder.path());
    end.send(()).unwrap();
    thread.join().unwrap();
    assert!(!draft.exists() && folder.path().join("127.0.0.1:2380.redb").exists());
}
