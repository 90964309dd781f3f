use super::*;
use crate::test_settings::settings;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::io::Read;
use std::path::Path;
use std::time::Duration;

fn pipe(dir: &Path) -> std::path::PathBuf {
    let path = dir.join("watchdog");
    mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    path
}

fn line(device: &Path) -> WatchdogLine {
    let plan = WatchdogPlan::new(&settings(|s| {
        s.watchdog.mode = crate::config::settings::WatchdogMode::Required;
        s.watchdog.driver = "testing".to_owned();
        s.watchdog.device = device.to_owned();
    }));
    WatchdogLine::start(plan, Clock::system()).unwrap()
}

fn soon() -> Mono {
    Clock::system().mono() + Duration::from_secs(60)
}

async fn done(line: &WatchdogLine, order: WatchdogOrder) -> WatchdogResponse {
    tokio::time::timeout(Duration::from_secs(60), line.order(order).unwrap()).await.unwrap().unwrap()
}

/// Reads exactly `count` bytes from a pipe.
fn read(pipe: &mut std::fs::File, count: usize) -> String {
    let mut bytes = vec![0; count];
    pipe.read_exact(&mut bytes).unwrap();
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn the_testing_driver_writes_to_a_pipe_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = pipe(dir.path());
    let line = line(&path);
    let reader = std::thread::spawn(move || std::fs::File::open(path).unwrap());
    let response = done(&line, WatchdogOrder::Activate { until: soon() }).await;
    let mut pipe = reader.join().unwrap();
    assert!(response.done && response.state.active && response.state.healthy);
    assert_eq!(read(&mut pipe, 13), "Ctimeout=25\n1");
    done(&line, WatchdogOrder::Feed { until: soon() }).await;
    assert_eq!(read(&mut pipe, 1), "1");
    // The lease expired while this process was frozen, so the device is not fed.
    assert!(!done(&line, WatchdogOrder::Feed { until: Clock::system().mono() }).await.done);
    assert!(!done(&line, WatchdogOrder::Disable).await.state.active);
    let mut rest = String::new();
    pipe.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "V");
}

#[tokio::test]
async fn a_hung_device_blocks_no_caller_and_is_disarmed_if_it_responds_too_late() {
    let dir = tempfile::tempdir().unwrap();
    let path = pipe(dir.path());
    let line = line(&path);
    // The pipe has no reader, so opening it blocks.
    let activated = line.order(WatchdogOrder::Activate { until: Clock::system().mono() }).unwrap();
    let waiting: Vec<_> = std::iter::from_fn(|| line.order(WatchdogOrder::Look)).take(1000).collect();
    assert!((1..=LONGEST_QUEUE + 1).contains(&waiting.len()), "orders do not pile up: {}", waiting.len());
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        std::fs::File::open(path).unwrap().read_to_string(&mut text).unwrap();
        text
    });
    let response = tokio::time::timeout(Duration::from_secs(60), activated).await.unwrap().unwrap();
    assert!(!response.done && !response.state.active);
    assert_eq!(reader.join().unwrap(), "Ctimeout=25\n1V");
    for waiting in waiting {
        assert!(waiting.await.unwrap().done);
    }
}

#[tokio::test]
async fn the_thread_exits_without_disarming_the_device() {
    let dir = tempfile::tempdir().unwrap();
    let path = pipe(dir.path());
    let line = line(&path);
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        std::fs::File::open(path).unwrap().read_to_string(&mut text).unwrap();
        text
    });
    assert!(done(&line, WatchdogOrder::Activate { until: soon() }).await.done);
    drop(line);
    assert_eq!(reader.join().unwrap(), "Ctimeout=25\n1");
}
