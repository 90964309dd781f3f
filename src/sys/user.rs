//! Operating system users.

use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::io;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

/// The user with this name in `/etc/passwd`.
#[must_use]
pub fn account(name: &str) -> Option<Account> {
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next()? == name;
        let numbers = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        found.then_some(Account { uid: numbers.0, gid: numbers.1 })
    })
}

/// The home directory of a user in `/etc/passwd`.
#[must_use]
pub fn home(name: &str) -> Option<PathBuf> {
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = text.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(5).filter(|home| home.starts_with('/')).map(PathBuf::from)
}

/// Runs `work` on a thread that has a user's IDs and groups. On Linux these belong to a thread, and are inherited by the
/// threads and processes that it starts.
///
/// # Errors
/// The IDs cannot be changed.
pub fn run_as<T: Send>(name: &str, account: Account, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let text = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let group = |line: &str| {
        let mut fields = line.split(':').skip(2);
        let id = fields.next()?.parse().ok()?;
        fields.next()?.split(',').any(|member| member == name).then(|| Gid::from_raw(id))
    };
    let groups: Vec<Gid> = text.lines().filter_map(group).collect();
    let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
    let switched = || {
        set_thread_groups(&groups)?;
        set_thread_res_gid(gid, gid, gid)?;
        set_thread_res_uid(uid, uid, uid)?;
        Ok(work())
    };
    std::thread::scope(|scope| scope.spawn(switched).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The name of the effective user, if it has one.
#[must_use]
pub fn user_name() -> Option<String> {
    // Users of a directory service are not in the file.
    name_of(rustix::process::geteuid().as_raw())
        .or_else(|| ["LOGNAME", "USER"].into_iter().find_map(|v| std::env::var(v).ok().filter(|n| !n.is_empty())))
}

/// The name of a user in `/etc/passwd`.
#[must_use]
pub fn name_of(uid: u32) -> Option<String> {
    let id = uid.to_string();
    let text = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == id).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn root_is_known() {
        assert_eq!(super::account("root"), Some(super::Account { uid: 0, gid: 0 }));
        assert_eq!(super::account("no such user"), None);
    }

    #[test]
    fn the_current_user_has_a_name() {
        let output = std::process::Command::new("id").arg("-un").output().unwrap();
        assert_eq!(super::user_name().as_deref(), Some(String::from_utf8_lossy(&output.stdout).trim()));
    }
}
