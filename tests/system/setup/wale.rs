//! `patroni_wale_restore` compared with Python's, with a mock `wal-e` that environment variables control.

use super::server::Postgres;
use super::{companion, folder, logged, run};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ENVDIR: &str = "#!/bin/sh\nshift\nexec \"$@\"\n";
const WAL_E: &str = r#"#!/bin/sh
echo "$*" >> "$WORK/calls"
case "$*" in
*backup-list*) printf "$LIST"; exit "$LIST_CODE";;
*) mkdir -p "$WORK/data"; echo 15 > "$WORK/data/PG_VERSION"; ln -s /nowhere/at/all "$WORK/data/pg_wal"; exit "$FETCH_CODE";;
esac
"#;
const NAMES: &str =
    r"name\tlast_modified\texpanded_size_bytes\twal_segment_backup_start\twal_segment_offset_backup_start\n";
const BACKUP: &str = r"base_1\t2026\t1000000000\t000000010000000000000002\t00000040\n";
const DEFAULT_THRESHOLDS: &str = "threshold_size=10.0 GiB, threshold_percent=30, threshold_percent_size=286.1 MiB, backup_size=953.7 MiB, \
                     backup_diff=0 Bytes, is_size_thresh_ok=True, is_percentage_thresh_ok=True";

struct Work(PathBuf);

impl Work {
    fn new(name: &str) -> Self {
        let work = folder(name);
        for (program, text) in [("envdir", ENVDIR), ("wal-e", WAL_E)] {
            std::fs::write(work.join(program), text).unwrap();
            std::fs::set_permissions(work.join(program), PermissionsExt::from_mode(0o755)).unwrap();
        }
        Self(work)
    }

    /// Returns the exit code, the log and the calls of `wal-e`.
    fn restore(&self, program: &Path, words: &[&str], list: &str, codes: (u8, u8)) -> (i32, Vec<String>, String) {
        let (work, path) = (self.0.display(), std::env::var("PATH").unwrap());
        for left in ["data", "calls"] {
            std::fs::remove_dir_all(self.0.join(left)).or_else(|_| std::fs::remove_file(self.0.join(left))).ok();
        }
        let mut command = Command::new(program);
        command.args([
            "--scope=main",
            "--role=replica",
            &format!("--datadir={work}/data"),
            &format!("--envdir={work}"),
        ]);
        command.args(words).env("PATH", format!("{work}:{path}")).env("WORK", &self.0).env("LIST", list);
        let ran = run(command.env("LIST_CODE", codes.0.to_string()).env("FETCH_CODE", codes.1.to_string()));
        (ran.code, logged(&ran.err), std::fs::read_to_string(self.0.join("calls")).unwrap_or_default())
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).ok();
    }
}

#[apply(system_test)]
fn a_replica_is_made_of_a_backup_as_by_python_patroni() {
    let work = Work::new("wale");
    let (listed, fetched) =
        ("backup-list --detail LATEST\n", format!("backup-fetch {}/data LATEST\n", work.0.display()));
    let ok = format!("INFO: Thresholds are OK, using wal-e basebackup: {DEFAULT_THRESHOLDS}");
    let both = format!("{listed}{fetched}");
    let (one, two) = (format!("{NAMES}{BACKUP}"), format!("{NAMES}{BACKUP}{BACKUP}"));
    let unasked = "--connstring=";
    for program in companion(&work.0, "patroni_wale_restore") {
        let name = program.display();
        let restore = |words: &[&str], list: &str, codes| work.restore(&program, words, list, codes);
        assert_eq!(restore(&[unasked], &one, (0, 0)), (0, vec![ok.clone()], both.clone()), "{name}");
        let wal = std::fs::symlink_metadata(work.0.join("data/pg_wal")).unwrap();
        assert!(wal.is_dir(), "a link to nowhere is replaced");
        assert_eq!(restore(&[unasked], &one, (0, 3)), (3, vec![ok.clone()], both.clone()), "{name}");
        let twice = (1, vec![ok.clone(); 2], both.repeat(2));
        assert_eq!(restore(&[unasked, "--retries=1"], &one, (0, 1)), twice, "{name}");
        let with_role = format!("--aws-instance-profile {listed}--aws-instance-profile {fetched}");
        assert_eq!(restore(&[unasked, "--use_iam=1"], &one, (0, 0)), (0, vec![ok.clone()], with_role), "{name}");

        let (code, log, calls) = restore(&[unasked, "--threshold_megabytes", "0"], &one, (0, 0));
        assert!(
            log[0].starts_with(
                "INFO: wal-e backup size diff is over threshold, falling back to other means of restore: "
            )
        );
        assert_eq!((code, calls.as_str()), (2, listed), "{name}");
        let none = vec!["WARNING: wal-e did not find any backups".to_owned()];
        assert_eq!(restore(&[unasked], NAMES, (0, 0)), (2, none, listed.to_owned()), "{name}");
        let (code, log, _) = restore(&[unasked], &two, (0, 0));
        assert!(
            code == 2
                && log[0].starts_with("WARNING: wal-e returned more than one row of backups: [{'name': 'base_1', ")
        );
        let failed = vec!["ERROR: could not query wal-e latest backup".to_owned(); 2];
        assert_eq!(restore(&[unasked], &one, (5, 0)), (1, failed, listed.repeat(2)), "{name}");
        let lacking = vec!["ERROR: unable to get some of WALE backup parameters".to_owned()];
        let wanted = (1, lacking, listed.to_owned());
        assert_eq!(restore(&[unasked, "--retries=0"], r"expanded_size_bytes\n1\n", (0, 0)), wanted, "{name}");
        let (code, log, calls) = restore(&[unasked, "--envdir=/nowhere"], &one, (0, 0));
        assert_eq!((code, calls.as_str()), (2, ""), "{name}");
        assert_eq!(log, ["ERROR: init error: '/nowhere' did not exist at initialization time"]);

        for wrong in [&[][..], &[unasked, "--no_leader=maybe"], &[unasked, "--keep_data=1"]] {
            assert_eq!(restore(wrong, &one, (0, 0)), (2, vec![], String::new()), "{name} {wrong:?}");
        }
        let away = "--connstring=host=127.0.0.1 port=1 dbname=postgres user=postgres";
        let unreachable = "ERROR: could not determine difference with the leader location".to_owned();
        let (code, log, calls) = restore(&[away], &one, (0, 0));
        assert_eq!((code, log, calls.as_str()), (2, vec![unreachable.clone(); 2], listed), "{name}");
        let without = "INFO: continue with base backup from S3 since leader is not available".to_owned();
        let wanted = (0, vec![unreachable, without, ok.clone()], both.clone());
        assert_eq!(restore(&[away, "--no_leader=1", "--retries=0"], &one, (0, 0)), wanted, "{name}");
    }
}

#[apply(system_test)]
fn the_leader_is_asked_what_it_has_written_since() {
    let postgres = Postgres::start("wale-leader");
    let work = Work::new("wale-asks");
    let program = &companion(&work.0, "patroni_wale_restore")[0];
    let leader = format!("--connstring=host=127.0.0.1 port={} user=postgres dbname=postgres", postgres.port);
    let port = postgres.port.to_string();
    let here = "SELECT file_name || '\\t' || file_offset FROM pg_walfile_name_offset(pg_current_wal_lsn())";
    let here = postgres.run("psql", &["-h", "127.0.0.1", "-p", &port, "-U", "postgres", "-Atqc", here]).out;
    let list = format!(r"{NAMES}base_1\t2026\t1000000000\t{}\n", here.trim());
    let restore = || work.restore(program, &[&leader, "--threshold_megabytes=2"], &list, (0, 0));
    let (code, log, _) = restore();
    assert!(code == 0 && log[0].contains("Thresholds are OK"), "{log:?}");
    // This is how agents pass `no_leader: true`. Python's version requires a number.
    let nobody = ["--connstring=host=127.0.0.1 port=1", "--no_leader=True", "--retries=0"];
    assert_eq!(work.restore(program, &nobody, &list, (0, 0)).0, 0);
    postgres.sql("CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, 4000)");
    let (code, log, calls) = restore();
    assert!(code == 2 && log[0].contains(" MiB, is_size_thresh_ok=False, is_percentage_thresh_ok=True"), "{log:?}");
    assert!(!calls.contains("fetch"));
}
