//! `patroni_barman` compared with Python's, on a mock pg-backup-api whose responses depend on the server name.

use super::mock::{Mock, Seen};
use super::{OURS, companion, folder, logged, run};
use serde_json::{Value, json};
use std::process::Command;

fn respond(request: &Seen, number: usize) -> (u16, String) {
    let text = match request.line.as_str() {
        "GET /status" => r#""OK""#,
        "GET /ill/status" => r#"{"database": "down"}"#,
        line if line.starts_with("POST") && line.contains("refused") => r#"{"detail": "no such server"}"#,
        line if line.starts_with("POST") => r#"{"operation_id": "20261221T1"}"#,
        line if line.contains("odd") => r#"{"status": "DOING"}"#,
        line if line.contains("failed") => r#"{"status": "FAILED"}"#,
        _ if number == 2 => r#"{"status": "IN_PROGRESS"}"#,
        _ => r#"{"status": "DONE"}"#,
    };
    (200, text.to_owned())
}

/// Runs both programs, each on its own mock, and checks their exit codes, logs and request bodies.
fn both(path: &str, words: &str, code: i32, log: &[&str], sent: &[Value]) {
    static NUMBER: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let folder = folder(&format!("barman-{}", NUMBER.fetch_add(1, std::sync::atomic::Ordering::Relaxed)));
    for program in companion(&folder, "patroni_barman") {
        let api = Mock::start(respond);
        let mut command = Command::new(&program);
        command.args(["--api-url", &(api.url() + path), "--retry-wait=0", "--max-retries", "2"]);
        let ran = run(command.args(words.split(' ')));
        let messages: Vec<String> = logged(&ran.err)
            .into_iter()
            .filter(|line| !line.starts_with("WARNING: pg-backup-api responded with"))
            .collect();
        let wanted: Vec<String> = log.iter().map(|line| line.replace("URL", &api.url())).collect();
        assert_eq!((ran.code, messages), (code, wanted), "{} {words}: {}", program.display(), ran.err);
        let bodies = api.take().into_iter().filter(|request| request.line.starts_with("POST"));
        let bodies: Vec<Value> = bodies.map(|request| serde_json::from_str(&request.body).unwrap()).collect();
        assert_eq!(bodies, sent, "{} {words}", program.display());
    }
    std::fs::remove_dir_all(folder).ok();
}

#[apply(system_test)]
fn a_backup_is_restored_as_by_python_patroni() {
    let order = json!({
        "type": "recovery", "backup_id": "latest", "remote_ssh_command": "ssh", "destination_directory": "/data"
    });
    let given_by_agents = "--scope=main --datadir=/data --role=replica --connstring=";
    let recover =
        |server: &str| format!("recover --barman-server={server} --ssh-command=ssh --loop-wait=0 {given_by_agents}");
    let created = "INFO: Created the recovery operation with ID 20261221T1";
    both(
        "",
        &recover("main"),
        0,
        &[
            created,
            "INFO: Recovery operation 20261221T1 is still in progress",
            "INFO: Recovery operation finished successfully.",
        ],
        std::slice::from_ref(&order),
    );
    both("", &recover("failed"), 1, &[created, "ERROR: Recovery operation failed."], std::slice::from_ref(&order));
    both(
        "",
        &recover("refused"),
        2,
        &[
            "WARNING: Attempt 1 of 2 on method PgBackupApi.create_recovery_operation failed with KeyError('operation_id').",
            "WARNING: Attempt 2 of 2 on method PgBackupApi.create_recovery_operation failed with KeyError('operation_id').",
            "ERROR: An issue was faced while trying to create a recovery operation: RetriesExceeded('Maximum number of retries \
             exceeded for method PgBackupApi.create_recovery_operation.')",
        ],
        &[order.clone(), order.clone()],
    );
    both(
        "",
        &recover("odd"),
        2,
        &[
            created,
            "WARNING: Attempt 1 of 2 on method PgBackupApi.get_operation_status failed with KeyError('DOING').",
            "WARNING: Attempt 2 of 2 on method PgBackupApi.get_operation_status failed with KeyError('DOING').",
            "ERROR: Maximum number of retries exceeded, exiting.",
        ],
        &[order],
    );
}

#[apply(system_test)]
fn a_configuration_is_switched_as_by_python_patroni() {
    let created = "INFO: Created the config switch operation with ID 20261221T1";
    let switch = |more: &str, role: &str| format!("config-switch --barman-server {more} on_role_change {role} main");
    both(
        "",
        &switch("failed --barman-model m --switch-when promoted", "primary"),
        2,
        &[created, "ERROR: Config switch operation failed."],
        &[json!({"type": "config_switch", "model_name": "m"})],
    );
    both(
        "",
        &switch("failed --reset --switch-when always", "standby_leader"),
        2,
        &[created, "ERROR: Config switch operation failed."],
        &[json!({"type": "config_switch", "reset": true})],
    );
    both(
        "",
        &switch("main --barman-model m --switch-when promoted", "replica"),
        1,
        &["INFO: Config switch operation was skipped (role=replica, switch_when=promoted)."],
        &[],
    );
    both(
        "",
        &switch("main --barman-model= --switch-when demoted", "demoted"),
        4,
        &["ERROR: One, and only one among 'barman_model' ('') and 'reset' ('False') should be given"],
        &[],
    );
    for wrong in [
        switch("main --switch-when always", "replica"),
        switch("main --reset --barman-model m --switch-when always", "replica"),
        switch("main --reset --switch-when never", "replica"),
        switch("main --reset", "replica"),
        switch("main --reset --switch-when always", "leader"),
        "config-switch on_start".to_owned(),
        "restore".to_owned(),
    ] {
        both("", &wrong, 2, &[], &[]);
    }
}

#[apply(system_test)]
fn an_api_that_is_not_well_is_left_alone() {
    let reason = "ERROR: pg-backup-api is not working: ApiNotOk(\"pg-backup-api is currently not up and running at URL/ill/: \
                  {'database': 'down'}\")";
    both("/ill/", "recover --barman-server a --ssh-command b --datadir c", 254, &[reason], &[]);
    let api = Mock::start(respond);
    for program in companion(&folder("barman-help"), "patroni_barman") {
        let ran = run(Command::new(program).args(["--api-url", &api.url()]));
        assert!(ran.code == 255 && ran.out.contains("config-switch") && api.take().is_empty(), "{}", ran.err);
    }
}

/// Python's version abandons a running recovery if the API is briefly unavailable.
#[apply(system_test)]
fn an_api_that_is_away_for_a_moment_is_asked_again() {
    let api = Mock::start(
        |request, number| if matches!(number, 0 | 3) { (0, String::new()) } else { respond(request, number) },
    );
    let mut command = Command::new(OURS);
    command.args(["barman", "--api-url", &api.url(), "--retry-wait=0", "recover", "--loop-wait=0"]);
    let ran = run(command.args(["--barman-server=a b/c?d", "--ssh-command=ssh", "--datadir=/data"]));
    assert_eq!(ran.code, 0, "{}", ran.err);
    let lines: Vec<String> = api.take().into_iter().map(|request| request.line).collect();
    let look = "GET /servers/a%20b%2Fc%3Fd/operations/20261221T1";
    assert_eq!(lines, ["GET /status", "GET /status", "POST /servers/a%20b%2Fc%3Fd/operations", look, look]);

    // An operation that may have started is not requested twice.
    let api = Mock::start(|request, number| if number == 1 { (0, String::new()) } else { respond(request, number) });
    let mut command = Command::new(OURS);
    command.args(["barman", "--api-url", &api.url(), "--retry-wait=0", "recover", "--loop-wait=0"]);
    let ran = run(command.args(["--barman-server=a", "--ssh-command=ssh", "--datadir=/data"]));
    assert_eq!((ran.code, api.take().len()), (2, 2), "{}", ran.err);
}
