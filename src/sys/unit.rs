//! systemd's units, read from their files. `root` is `/`, except in tests.

use std::fs;
use std::path::{Path, PathBuf};

pub const DIRECTORIES: [&str; 4] =
    ["etc/systemd/system", "usr/lib/systemd/system", "lib/systemd/system", "run/systemd/generator"];
const MOUNTS: &str = "RequiresMountsFor=";
const QUOTING: [char; 3] = ['"', '\'', '\\'];

/// The system service that runs a process. `process` is its ID, or `self`.
#[must_use]
pub fn of_process(root: &Path, process: &str) -> Option<String> {
    let groups = fs::read_to_string(root.join(format!("proc/{process}/cgroup"))).ok()?;
    let lines = groups.lines().filter(|line| line.contains(":/system.slice/"));
    lines.filter_map(|line| line.rsplit('/').find(|name| name.ends_with(".service"))).next().map(str::to_owned)
}

/// The files of a unit and of its template, if they exist.
fn files(root: &Path, unit: &str) -> Vec<PathBuf> {
    let template = unit.split_once('@').map(|(name, _)| format!("{name}@.service"));
    let names = || template.iter().map(String::as_str).chain([unit]);
    DIRECTORIES.iter().flat_map(|directory| names().map(move |name| root.join(directory).join(name))).collect()
}

/// The drop-ins of a unit and of its template.
#[must_use]
pub fn drop_ins(root: &Path, unit: &str) -> Vec<PathBuf> {
    let directories = files(root, unit).into_iter().flat_map(|file| fs::read_dir(file.with_added_extension("d")));
    let paths = directories.flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension() == Some("conf".as_ref())).collect()
}

/// A path as one word of a setting. Every path in a unit passes through here. `None` if it cannot be written: a control
/// character can end the line, not all settings have escapes, and systemd rejects a file that is not clean UTF-8.
fn word(path: &Path) -> Option<String> {
    let is_noncharacter = |it: char| u32::from(it) & 0xFFFE == 0xFFFE || ('\u{FDD0}'..='\u{FDEF}').contains(&it);
    let text = path.to_str()?.replace('%', "%%");
    if text.contains(char::is_control) || text.contains(is_noncharacter) {
        return None;
    }
    let needs_quotes = text.contains(char::is_whitespace) || text.contains(QUOTING);
    Some(if needs_quotes { format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")) } else { text })
}

/// A later word of `ExecStart`, in which systemd would also expand variables.
#[must_use]
pub fn argument(text: &str) -> Option<String> {
    word(Path::new(&text.replace('$', "$$")))
}

/// The first word of `ExecStart`. `None` if systemd cannot run a program at this path.
#[must_use]
pub fn program_word(program: &Path) -> Option<String> {
    word(program).filter(|_| !program.to_string_lossy().contains(QUOTING))
}

/// The line with which a unit waits for the file systems of these paths. A path that cannot be written is replaced by
/// its nearest parent that can.
#[must_use]
pub fn mounts_line(paths: &[impl AsRef<Path>]) -> String {
    let words: Vec<String> = paths.iter().filter_map(|path| path.as_ref().ancestors().find_map(word)).collect();
    format!("{MOUNTS}{}", words.join(" "))
}

/// Those of the directories that are on a file system of their own, for which the unit does not wait.
#[must_use]
pub fn unawaited(root: &Path, unit: &str, mut directories: Vec<PathBuf>) -> Vec<PathBuf> {
    let texts = files(root, unit).into_iter().chain(drop_ins(root, unit)).flat_map(fs::read_to_string);
    let text = texts.collect::<Vec<_>>().join("\n").replace("\\\n", " ").replace("%%", "%");
    let awaited: Vec<String> =
        text.lines().filter_map(|line| shlex::split(line.trim().strip_prefix(MOUNTS)?)).flatten().collect();
    let table = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
    let points: Vec<String> =
        table.lines().filter_map(|line| Some(line.split(' ').nth(4)?.replace("\\040", " "))).collect();
    let is_unawaited = |point: &&String| *point != "/" && !awaited.iter().any(|it| Path::new(it).starts_with(point));
    directories.retain(|directory| points.iter().filter(is_unawaited).any(|point| directory.starts_with(point)));
    directories
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn a_path_stays_one_word_of_one_line() {
        for name in [&b"a\rUser=root"[..], b"a\nb", b"a\tb", b"\xff", "\u{FFFF}".as_bytes()] {
            let path = Path::new("/srv").join(std::ffi::OsStr::from_bytes(name)).join("data");
            assert_eq!((mounts_line(&[&path]), program_word(&path)), ("RequiresMountsFor=/srv".into(), None));
        }
        assert_eq!(mounts_line(&["/5%n", "/back\\", "/é"]), r#"RequiresMountsFor=/5%%n "/back\\" /é"#);
        assert_eq!(program_word(Path::new("/5% b/patroni")).as_deref(), Some("\"/5%% b/patroni\""));
        assert_eq!(program_word(Path::new("/it's/patroni")), None);
    }

    #[test]
    fn a_unit_must_name_a_path_on_each_separate_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
            fs::write(dir.path().join(file), text).unwrap();
        };
        write("proc/self/mountinfo", "1 0 8:1 / / rw\n2 1 8:2 / /srv rw\n3 2 8:3 / /srv/5%\\040\"wal\" rw\n");
        let all = ["/srv2/data", "/srv/data", "/srv/5% \"wal\"/main"].map(PathBuf::from);
        let missing = || unawaited(dir.path(), "patroni@a.service", all.to_vec());
        assert_eq!(missing(), all[1..]);
        write("lib/systemd/system/patroni@.service", "[Unit]\nRequiresMountsFor=/etc /srv/%I\n");
        assert_eq!(missing(), all[2..]);
        write("etc/systemd/system/patroni@a.service.d/mounts.conf", &mounts_line(&missing()));
        assert!(missing().is_empty());
    }
}
