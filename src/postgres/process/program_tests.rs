use super::*;
use tokio::sync::watch;

fn sh(script: &str) -> Program {
    Program::new("/bin/sh").args(["-c", script])
}

#[tokio::test]
async fn output_environment_and_exit_code_come_back() {
    let (_owner, cancel) = watch::channel(false);
    let program = sh("echo $GREETING; echo oops >&2; exit 3").env("GREETING", "hello").keep_output();
    let finished = program.run(&cancel).await.unwrap();
    assert_eq!(finished, Finished { code: 3, stdout: "hello\n".into(), stderr: "oops\n".into() });
    let finished = sh("kill -9 $$").run(&cancel).await.unwrap();
    assert_eq!(finished.code, -9);
    let error = Program::new("/nowhere/program").run(&cancel).await.unwrap_err();
    assert!(matches!(error, PgError::Program(ref text) if text.contains("/nowhere/program")), "{error}");
}

#[tokio::test]
async fn what_a_program_makes_is_as_closed_as_the_data_directory() {
    use std::os::unix::fs::PermissionsExt;
    let (_owner, cancel) = watch::channel(false);
    let place = tempfile::tempdir().unwrap();
    let data = place.path().join("data");
    let settings = crate::postgres::test_settings::settings(&data);
    let instance = Instance::new(Arc::new(settings), crate::clock::Clock::system());
    let make = format!("umask; mkdir -p {}", data.display());
    let umask = async || Program::shell(&instance, &make).keep_output().run(&cancel).await.unwrap().stdout;
    assert_eq!(umask().await.trim(), "0077");
    assert_eq!(std::fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o700);
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o750)).unwrap();
    assert_eq!(umask().await.trim(), "0027");
}

#[tokio::test]
async fn lines_about_progress_go_to_the_board_and_nowhere_else() {
    let (_owner, cancel) = watch::channel(false);
    let board: ProgressBoard = Arc::new(watch::channel(None).0);
    let mut seen = board.subscribe();
    // The script keeps running until the line has been seen.
    let dir = tempfile::tempdir().unwrap();
    let read = dir.path().join("read");
    let script = format!(
        "echo '  1/4 kB (25%), 0/1 tablespace' >&2; echo odd >&2; while [ ! -e {} ]; do sleep 0.01; done",
        read.display()
    );
    let program = sh(&script).keep_output().tell_progress(&board, Work::BaseBackup);
    let watching = async {
        let reported = |p: &Option<crate::reports::Progress>| p.is_some_and(|p| p.percent() == Some(25));
        let progress = seen.wait_for(reported).await.map(|p| *p).unwrap();
        std::fs::write(&read, "").unwrap();
        progress
    };
    let (finished, progress) = tokio::join!(program.run(&cancel), watching);
    assert_eq!(finished.unwrap().stderr, "odd\n");
    assert_eq!(progress.map(|p| (p.work, p.bytes)), Some((Work::BaseBackup, 1024)));
    assert!(board.borrow().is_none(), "it is cleared at the end");
}

#[tokio::test]
async fn a_command_that_ignores_sigterm_is_killed_with_its_tree() {
    let (owner, cancel) = watch::channel(false);
    let dir = tempfile::tempdir().unwrap();
    let pids = dir.path().join("pids");
    // The grandchild has its own session, so a signal to the group does not reach it.
    let script =
        format!("trap '' TERM; setsid sh -c \"trap '' TERM; sleep 1000\" & echo $$ $! > {}; wait", pids.display());
    let canceller = async {
        let mut started = None;
        while started.is_none() {
            started = std::fs::read_to_string(&pids).ok().filter(|text| text.ends_with('\n'));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let since = crate::clock::Clock::system().mono();
        owner.send(true).unwrap();
        (started.unwrap(), since)
    };
    let (result, (started, since)) = tokio::join!(sh(&script).run(&cancel), canceller);
    assert_eq!(result, Err(PgError::Cancelled));
    let took = crate::clock::Clock::system().mono().since(since);
    assert!(took >= TERM_TIMEOUT && took < TERM_TIMEOUT * 2, "{took:?}");
    for pid in started.split_whitespace() {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        assert!(stat.is_empty() || stat.contains(") Z"), "{stat}");
    }
}

#[tokio::test]
async fn a_raised_flag_ends_the_program_and_its_children() {
    let (owner, cancel) = watch::channel(false);
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &pipe,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
        0,
    )
    .unwrap();
    // The child opens the pipe, which unblocks the cancelling task. SIGTERM to the group stops both processes.
    let script = format!("sleep 1000 & echo $! > {}; wait", pipe.display());
    let run = sh(&script).run(&cancel);
    let canceller = async {
        let child = tokio::fs::read_to_string(&pipe).await.unwrap();
        owner.send(true).unwrap();
        child
    };
    let (result, child) = tokio::join!(run, canceller);
    assert_eq!(result, Err(PgError::Cancelled));
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.trim())).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z") || !stat.contains("(sleep)"), "{stat}");
    assert_eq!(sh("true").run(&cancel).await, Err(PgError::Cancelled));
}

#[tokio::test]
async fn a_deadline_ends_it_and_a_left_behind_process_does_not_hold_it() {
    let (_owner, cancel) = watch::channel(false);
    let error = sh("sleep 1000").within(Duration::from_millis(50)).run(&cancel).await.unwrap_err();
    assert!(matches!(error, PgError::TimedOut(_)), "{error}");
    let finished = sh("sleep 5 & exit 0").run(&cancel).await.unwrap();
    assert!(finished.success());
}

#[test]
fn commands_are_split_as_a_shell_does() {
    assert_eq!(split("/bin/x 'a b' c\\ d").unwrap(), ["/bin/x", "a b", "c d"]);
    assert!(split("/bin/x 'a").is_err());
}

#[tokio::test(start_paused = true)]
async fn a_program_without_io_times_out() {
    let (_owner, cancel) = watch::channel(false);
    let clock = crate::clock::Clock::tokio(crate::types::Wall::UNIX_EPOCH);
    let began = clock.mono();
    let result = Program::new("sleep").arg("30").run(&cancel).await;
    assert!(matches!(result, Err(PgError::TimedOut(_))), "{result:?}");
    assert!(clock.mono().since(began) >= IDLE_TIMEOUT);
}

#[tokio::test]
async fn a_growing_data_directory_is_progress_of_an_idle_program() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new("sleep").arg("30").spawn().unwrap();
    let pid = i32::try_from(child.id()).unwrap();
    let measure = async || activity::of_program(pid, Some(directory.path().to_owned())).await;
    activity::unchanged_for(Duration::from_millis(200), measure).await;
    let before = measure().await.unwrap();
    std::fs::create_dir_all(directory.path().join("base/5")).unwrap();
    std::fs::write(directory.path().join("base/5/16384"), [0; 8192]).unwrap();
    assert!(measure().await.unwrap() >= before + 8192);
    child.kill().unwrap();
    child.wait().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_pre_promote_script_that_hangs_times_out() {
    use crate::postgres::{PostgresControl, server::Server};
    let (_owner, cancel) = watch::channel(false);
    let directory = tempfile::tempdir().unwrap();
    let mut settings = crate::postgres::test_settings::settings(directory.path());
    settings.postgresql.pre_promote = Some("sleep 30".to_owned());
    let result = Server::new(Arc::new(settings), crate::clock::Clock::system()).pre_promote(cancel).await;
    assert!(matches!(result, Err(PgError::TimedOut(_))), "{result:?}");
}
