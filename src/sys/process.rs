//! Process information from `/proc`.

use super::owner::look;
use super::shortage::{complete, noted};
use procfs::FromRead as _;
use procfs::process::{Stat, Status};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The relevant fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    pub pid: i32,
    pub ppid: i32,
    /// The start time in clock ticks since boot. Together with the pid, it identifies the process.
    pub start_ticks: u64,
    /// It has exited and has not been reaped (state Z or X).
    pub ended: bool,
    /// It waits for I/O or is suspended (state D or T).
    pub is_blocked: bool,
}

/// Returns `None` if there is no process with this pid.
#[must_use]
pub fn stat(pid: i32) -> Option<ProcessStat> {
    read_stat(pid).map(|Stat { pid, ppid, starttime, state, .. }| ProcessStat {
        pid,
        ppid,
        start_ticks: starttime,
        ended: matches!(state, 'Z' | 'X' | 'x'),
        is_blocked: matches!(state, 'D' | 'T' | 't'),
    })
}

/// The file is read here, because a lack of descriptors must not look like a process that has gone.
fn read_stat(pid: i32) -> Option<Stat> {
    // About 50 numbers and a name of at most 64 bytes. One read gets it all; a growing buffer would need six.
    let mut line = [0; 2048];
    let mut file = noted(std::fs::File::open(format!("/proc/{pid}/stat"))).ok()?;
    let length = noted(file.read(&mut line)).ok()?;
    Stat::from_read(line.get(..length)?).ok()
}

/// `/proc/PID/status`.
#[must_use]
pub fn status(pid: i32) -> Option<Status> {
    Status::from_file(format!("/proc/{pid}/status")).ok()
}

/// Whether this process is still running. A zombie is not. While `/proc` cannot be read, any process with the pid counts.
#[must_use]
pub fn is_running(pid: i32, start_ticks: u64) -> bool {
    match complete(|| stat(pid)) {
        Some(found) => found.is_some_and(|it| it.start_ticks == start_ticks && !it.ended),
        None => Pid::from_raw(pid.max(0)).is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH)),
    }
}

/// Whether a process is stopped by a signal.
#[must_use]
pub fn is_suspended(pid: i32) -> bool {
    read_stat(pid).is_some_and(|stat| stat.state == 'T')
}

/// Whether this is the ID of a thread other than its process's first. `/proc` shows such a thread like a process.
#[must_use]
pub fn is_thread(id: i32) -> bool {
    status(id).is_some_and(|status| status.tgid != id)
}

/// All visible processes.
#[must_use]
pub fn process_stats() -> Vec<ProcessStat> {
    let Ok(entries) = noted(std::fs::read_dir("/proc")) else { return Vec::new() };
    let pids = entries.filter_map(|e| noted(e).ok()?.file_name().to_str()?.parse::<i32>().ok());
    pids.filter_map(stat).collect()
}

/// The running direct children of a process.
#[must_use]
pub fn children_of(pid: i32) -> Vec<ProcessStat> {
    process_stats().into_iter().filter(|p| p.ppid == pid && !p.ended).collect()
}

/// The running descendants of `roots` in `all`, excluding the roots.
#[must_use]
pub fn descendants_of(roots: &HashSet<i32>, all: &[ProcessStat]) -> Vec<ProcessStat> {
    let mut family = roots.clone();
    let mut found: Vec<ProcessStat> = Vec::new();
    loop {
        let next: Vec<ProcessStat> =
            all.iter().filter(|p| family.contains(&p.ppid) && !family.contains(&p.pid)).copied().collect();
        if next.is_empty() {
            found.retain(|p| !p.ended);
            return found;
        }
        family.extend(next.iter().map(|p| p.pid));
        found.extend(next);
    }
}

/// All running processes of the server in `data_dir`: the postmaster, every process that runs this executable in the
/// data directory (backends outlive a killed postmaster) or is about to, and their descendants (such as
/// `archive_command`). A shell whose working directory is the data directory is not included.
#[must_use]
pub fn server_processes(data_dir: &Path, executable: &str, postmaster: Option<i32>) -> Vec<ProcessStat> {
    let all = process_stats();
    let ours = |p: &&ProcessStat| {
        Some(p.pid) == postmaster
            || (!p.ended
                && (executable_name(p.pid).as_deref() == Some(executable) && cwd_is(p.pid, data_dir)
                    || is_bound_for(p.pid, data_dir, executable)))
    };
    let mut found: Vec<ProcessStat> = all.iter().filter(ours).copied().collect();
    let roots: HashSet<i32> = found.iter().map(|p| p.pid).chain(postmaster).collect();
    found.extend(descendants_of(&roots, &all));
    found.retain(|p| !p.ended);
    found
}

/// Whether a process is a server that has just started and has not yet changed to its data directory: `postgres -D
/// DIRECTORY`, or a shell running a script of that name.
fn is_bound_for(pid: i32, data_dir: &Path, executable: &str) -> bool {
    let words = arguments(pid);
    let is_program = |word: &Vec<u8>| Path::new(OsStr::from_bytes(word)).file_name() == Some(OsStr::new(executable));
    let directory = words.iter().skip_while(|word| *word != b"-D").nth(1);
    words.iter().take(2).any(is_program)
        && directory.is_some_and(|d| is_place_of(pid, &as_seen_by(pid, Path::new(OsStr::from_bytes(d))), data_dir))
}

/// Resolves a path from the process's point of view. In another container, the same path is a different directory.
fn as_seen_by(pid: i32, path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below_root) => PathBuf::from(format!("/proc/{pid}/root")).join(below_root),
        Err(_) => PathBuf::from(format!("/proc/{pid}/cwd")).join(path),
    }
}

/// Whether this is the process's working directory, by device and inode. `false` if that cannot be read.
#[must_use]
pub fn cwd_is(pid: i32, directory: &Path) -> bool {
    is_place_of(pid, Path::new(&format!("/proc/{pid}/cwd")), directory)
}

/// Whether this absolute path is the same directory for that process.
#[must_use]
pub fn sees_same_directory(pid: i32, directory: &Path) -> bool {
    let inside = directory.strip_prefix("/").unwrap_or(directory);
    is_place_of(pid, &Path::new(&format!("/proc/{pid}/root")).join(inside), directory)
}

/// Whether this absolute path is known to be another directory for that process, as in another container.
#[must_use]
pub fn sees_other_directory(pid: i32, directory: &Path) -> bool {
    let theirs = look(pid, || std::fs::metadata(as_seen_by(pid, directory)));
    let (Some(theirs), Ok(ours)) = (theirs, std::fs::metadata(directory)) else { return false };
    (theirs.dev(), theirs.ino()) != (ours.dev(), ours.ino())
}

/// Whether a path below `/proc/PID` resolves to this directory.
fn is_place_of(pid: i32, path: &Path, directory: &Path) -> bool {
    let place = |m: std::fs::Metadata| (m.dev(), m.ino());
    let theirs = look(pid, || std::fs::metadata(path)).map(place);
    theirs.is_some() && theirs == std::fs::metadata(directory).ok().map(place)
}

/// Whether any visible process has this file as its standard input, by device and inode.
#[must_use]
pub fn has_as_input(device: u64, inode: u64) -> bool {
    !with_input(device, inode).is_empty()
}

/// The visible processes that have this file as their standard input.
#[must_use]
pub fn with_input(device: u64, inode: u64) -> Vec<ProcessStat> {
    let is_it = |m: std::fs::Metadata| (m.dev(), m.ino()) == (device, inode);
    let input = |pid: i32| look(pid, || std::fs::metadata(format!("/proc/{pid}/fd/0")));
    process_stats().into_iter().filter(|process| input(process.pid).is_some_and(is_it)).collect()
}

/// The process's `comm`: the name of its program or, between fork and exec, of the thread that forked it.
#[must_use]
pub fn kernel_name(pid: i32) -> Option<Vec<u8>> {
    noted(std::fs::read(format!("/proc/{pid}/comm"))).ok()
}

/// The file name of a process's executable, also when the file was replaced by an upgrade.
#[must_use]
pub fn executable_name(pid: i32) -> Option<String> {
    let path = look(pid, || std::fs::read_link(format!("/proc/{pid}/exe")))?;
    let name = path.file_name()?.to_str()?;
    Some(name.strip_suffix(" (deleted)").unwrap_or(name).to_owned())
}

/// The first word of the command line, which is the process title for a PostgreSQL process. Empty for a zombie.
#[must_use]
pub fn command_line(pid: i32) -> Option<String> {
    let bytes = noted(std::fs::read(format!("/proc/{pid}/cmdline"))).ok()?;
    let first = bytes.split(|b| *b == 0).next().unwrap_or_default();
    Some(String::from_utf8_lossy(first).into_owned())
}

/// The command line arguments. Empty for a zombie, or if they cannot be read.
#[must_use]
pub fn arguments(pid: i32) -> Vec<Vec<u8>> {
    let bytes = noted(std::fs::read(format!("/proc/{pid}/cmdline"))).unwrap_or_default();
    let text = bytes.strip_suffix(b"\0").unwrap_or(&bytes);
    if text.is_empty() { Vec::new() } else { text.split(|b| *b == 0).map(<[u8]>::to_vec).collect() }
}

/// The boot time in seconds since the epoch, by the current wall clock.
#[must_use]
pub fn boot_epoch() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// The process's start time in seconds since the epoch, by the current wall clock.
#[must_use]
pub fn start_epoch(process: ProcessStat) -> Option<u64> {
    Some(boot_epoch()?.saturating_add(process.start_ticks / procfs::ticks_per_second()))
}

/// Reads this process's umask without changing it.
#[must_use]
pub fn umask() -> u32 {
    Status::from_file("/proc/self/status").ok().and_then(|status| status.umask).unwrap_or(0o022)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_name_may_hold_anything() {
        let seen = std::thread::spawn(|| {
            rustix::thread::set_name(c"x) Z 1 (\xff").unwrap();
            stat(rustix::thread::gettid().as_raw_pid()).unwrap()
        });
        let seen = seen.join().unwrap();
        assert_eq!((seen.ppid.cast_unsigned(), seen.ended), (std::os::unix::process::parent_id(), false));
    }

    #[test]
    fn this_process_is_seen() {
        let me = i32::try_from(std::process::id()).unwrap();
        let stat = stat(me).unwrap();
        assert_eq!(stat.pid, me);
        assert!(cwd_is(me, &std::env::current_dir().unwrap()));
        assert!(!cwd_is(me, Path::new("/proc")));
        let name = std::env::current_exe().unwrap().file_name().unwrap().to_str().unwrap().to_owned();
        assert_eq!(executable_name(me), Some(name));
        let boot = boot_epoch().unwrap();
        assert!(start_epoch(stat).unwrap() >= boot);
    }

    #[test]
    fn descendants_are_found_over_generations() {
        let p = |pid, ppid| ProcessStat { pid, ppid, start_ticks: 1, ended: false, is_blocked: false };
        let all = [p(1, 0), p(10, 1), p(11, 10), p(12, 11), p(20, 1), ProcessStat { ended: true, ..p(13, 10) }];
        let pids: Vec<i32> = descendants_of(&HashSet::from([10]), &all).iter().map(|p| p.pid).collect();
        assert_eq!(pids, [11, 12]);
    }

    #[test]
    fn a_shell_in_the_directory_is_no_server_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = std::process::Command::new("sleep").arg("60").current_dir(dir.path()).spawn().unwrap();
        let pid = i32::try_from(shell.id()).unwrap();
        let found = |name: &str, postmaster| {
            server_processes(dir.path(), name, postmaster).iter().map(|p| p.pid).collect::<Vec<_>>()
        };
        let executable = executable_name(pid).unwrap();
        assert!(!is_suspended(pid) && !is_suspended(i32::MAX));
        assert_eq!(found("postgres", None), Vec::<i32>::new());
        assert_eq!(found(&executable, None), [pid]);
        assert_eq!(found("postgres", Some(pid)), [pid]);
        shell.kill().unwrap();
        shell.wait().unwrap();
        assert_eq!(found(&executable, Some(pid)), Vec::<i32>::new());
    }

    /// A script called `postgres` that waits for a line of input.
    fn server_script(dir: &Path) -> PathBuf {
        let script = dir.join("postgres");
        std::fs::write(&script, "read line\n").unwrap();
        script
    }

    #[test]
    fn a_server_on_its_way_to_the_directory_is_one_of_its_processes() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let script = server_script(other.path());
        for name in [Path::new(dir.path().file_name().unwrap()), dir.path()] {
            let mut command = std::process::Command::new("/bin/sh");
            command.arg(&script).arg("-D").arg(name).current_dir(dir.path().parent().unwrap());
            let mut server = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
            let pid = i32::try_from(server.id()).unwrap();
            let found = |place: &Path, name| server_processes(place, name, None).iter().any(|p| p.pid == pid);
            assert!(found(dir.path(), "postgres"), "{}", name.display());
            assert!(!found(other.path(), "postgres") && !found(dir.path(), "edb-postgres"));
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }

    #[test]
    #[ignore = "needs user and mount namespaces; `make check` runs it if possible"]
    fn the_same_path_in_another_container_is_another_directory() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let script = "mount -t tmpfs none \"$1\" && exec /bin/sh \"$2\" -D \"$1\"";
        let mut command = std::process::Command::new("unshare");
        command.args(["-rm", "sh", "-c", script, "sh"]).arg(dir.path()).arg(server_script(other.path()));
        let mut server = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = i32::try_from(server.id()).unwrap();
        while !arguments(pid).iter().any(|word| word == b"-D") {
            assert!(server.try_wait().unwrap().is_none(), "no permission to create a mount namespace");
            std::thread::yield_now();
        }
        assert!(!is_bound_for(pid, dir.path(), "postgres"));
        assert!(sees_other_directory(pid, dir.path()) && !sees_other_directory(pid, other.path()));
        server.kill().unwrap();
        server.wait().unwrap();
    }
}
