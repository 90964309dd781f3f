use super::*;
use crate::config::Store;
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Starts a server that responds with this status line and headers, and counts the requests.
async fn server(head: &'static str) -> (String, Arc<AtomicUsize>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, count) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _read = stream.read(&mut [0; 4096]).await;
            counted.fetch_add(1, Ordering::SeqCst);
            let body = json!({"kind": "Status", "message": "as staged"}).to_string();
            let response =
                format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
            drop(stream.write_all(response.as_bytes()).await);
        }
    });
    (url, count)
}

fn caller(servers: &[&str]) -> Caller {
    let options = Options::of(&Store::new("kubernetes", json!({"labels": {}}).as_object().cloned().unwrap()));
    let caller = Caller::new(options, Clock::system());
    caller.use_access(&Arc::new(Access::to(servers[0], Clock::system())));
    caller.rotation.lock().named(servers.iter().map(|server| (*server).to_owned()).collect());
    caller
}

async fn write(caller: &Caller, retries: Retries, time_limit: Duration) -> Result<Response, DcsError> {
    caller.ask(Effect::Write, retries, time_limit, &[], &|| Request::get("/x".to_owned())).await
}

#[tokio::test]
async fn a_server_in_trouble_is_left_for_the_next() {
    for (head, perhaps_done) in
        [("429 X", false), ("429 X\r\nRetry-After: 30", false), ("502 X", true), ("503 X", true)]
    {
        let ((bad, asked), (good, _)) = (server(head).await, server("200 OK").await);
        let response = write(&caller(&[&bad, &good]), Retries::OneRound, TIME_LIMIT).await.unwrap();
        assert_eq!((response.perhaps_done_before, asked.load(Ordering::SeqCst)), (perhaps_done, 1), "{head}");
        let watching = caller(&[&bad, &good]);
        let refusal = watching.open_watch("/x".to_owned(), TIME_LIMIT).await.err();
        assert_eq!(refusal, Some(format!("{}: as staged", &head[..3])));
        assert!(watching.open_watch("/x".to_owned(), TIME_LIMIT).await.is_ok());
    }
}

#[tokio::test]
async fn a_write_that_fails_at_a_gateway_is_perhaps_done() {
    let (gateway, _) = server("502 Bad Gateway").await;
    let end = write(&caller(&[&gateway]), Retries::OneRound, TIME_LIMIT).await;
    assert!(matches!(end, Err(DcsError::Unknown(_))), "{end:?}");
}

#[tokio::test]
async fn retry_after_is_obeyed_except_for_one_last_try() {
    let (busy, asked) = server("429 X\r\nRetry-After: 30").await;
    let end = write(&caller(&[&busy]), Retries::UntilTimeout, Duration::from_secs(2)).await;
    assert!(end.is_err() && asked.load(Ordering::SeqCst) <= 2, "{asked:?}");

    let at = |seconds| Mono(Duration::from_secs(seconds));
    let (waits, mut attempts) =
        (Waits::new(at(0), TIME_LIMIT), Attempts::new(at(0), TIME_LIMIT, 1, Retries::UntilTimeout));
    for (now, asked, pause) in [(0, 2, 2), (2, 30, 17)] {
        assert!(matches!(waits.next(&mut attempts, Some("a"), at(now)), Next::Try(_)), "{now}");
        waits.note("a", at(now), Duration::from_secs(asked));
        assert_eq!(waits.next(&mut attempts, Some("a"), at(now)), Next::Pause(Duration::from_secs(pause)));
    }
    assert_eq!(waits.next(&mut attempts, Some("a"), at(19)), Next::Try(LAST_TRY));
}
