use super::*;
use bytes::Bytes;
use etcd_client::Client;
use h2::RecvStream;
use hyper::{HeaderMap, Response};
use tokio::net::TcpListener;
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(30);

/// What the server does with a request that it has read.
#[derive(Clone, Copy)]
enum Act {
    /// Responds with this many bytes in a field that the client does not know.
    Respond(u32),
    Reset(h2::Reason),
    ResetAfterHead(h2::Reason),
    Close,
}

/// Serves the connections in turn, each with its actions, then closes the port.
async fn server(connections: Vec<Vec<Act>>) -> (Client, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let serving = tokio::spawn(async move {
        for acts in connections {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            let mut acts = acts.into_iter();
            while let Some(Ok((request, respond))) = connection.accept().await {
                assert_eq!(request.uri().path(), "/etcdserverpb.KV/Range");
                match acts.next().unwrap() {
                    Act::Close => break,
                    act => drop(tokio::spawn(carry_out(act, request.into_body(), respond))),
                }
            }
        }
    });
    (
        Client::from_channel(open(&origin, None, Names::system(crate::clock::Clock::system()), LIMIT).unwrap(), None)
            .await
            .unwrap(),
        serving,
    )
}

async fn carry_out(act: Act, mut request: RecvStream, mut respond: h2::server::SendResponse<Bytes>) {
    while request.data().await.transpose().unwrap().is_some() {}
    if let Act::Reset(reason) = act {
        return respond.send_reset(reason);
    }
    let mut stream = respond.send_response(Response::new(()), false).unwrap();
    match act {
        Act::Respond(size) => {
            // Field 15, with its length as a varint of four bytes.
            let length = [size | 0x80, size >> 7 | 0x80, size >> 14 | 0x80, size >> 21].map(|part| part as u8);
            let message = [&[0][..], &(size + 5).to_be_bytes(), &[0x7a], &length, &vec![0; size as usize]].concat();
            stream.send_data(message.into(), false).unwrap();
            stream.send_trailers(HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())])).unwrap();
        }
        Act::ResetAfterHead(reason) => {
            tokio::time::sleep(Duration::from_millis(20)).await;
            stream.send_reset(reason);
        }
        Act::Reset(_) | Act::Close => {}
    }
}

async fn ask(client: &mut Client) -> Result<(), Failure> {
    timeout(LIMIT, client.get("key", None)).await.unwrap().map(drop).map_err(|error| Failure::of(&error))
}

#[tokio::test]
async fn responses_larger_than_the_flow_control_windows_arrive_over_one_connection() {
    let (mut client, serving) = server(vec![vec![Act::Respond(3 << 20); 3]]).await;
    for _ in 0..3 {
        assert_eq!(ask(&mut client).await, Ok(()));
    }
    drop(client);
    // Dropping the client closes the connection.
    timeout(LIMIT, serving).await.unwrap().unwrap();
}

#[tokio::test]
async fn only_a_failure_to_connect_is_surely_not_done() {
    use h2::Reason as R;
    let reasons = [R::NO_ERROR, R::CANCEL, R::REFUSED_STREAM, R::ENHANCE_YOUR_CALM, R::INADEQUATE_SECURITY];
    let mut acts: Vec<Act> = reasons.into_iter().flat_map(|r| [Act::Reset(r), Act::ResetAfterHead(r)]).collect();
    acts.push(Act::Close);
    let (mut client, serving) = server(vec![acts.clone(), vec![Act::Respond(0), Act::Close]]).await;
    for number in 0..acts.len() {
        let result = ask(&mut client).await;
        assert!(matches!(result, Err(Failure::Lost(_))), "act {number}: {result:?}");
    }
    assert_eq!(ask(&mut client).await, Ok(()), "over a new connection");
    assert!(matches!(ask(&mut client).await, Err(Failure::Lost(_))));
    serving.await.unwrap();
    let result = ask(&mut client).await;
    assert!(matches!(&result, Err(Failure::NotDone(text)) if text.contains("refused")), "{result:?}");
}
