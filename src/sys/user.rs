//! Operating system users, including those of a directory service.

use nix::unistd::{User, getgrouplist};
use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::ffi::CString;
use std::io;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

#[must_use]
pub fn account(name: &str) -> Option<Account> {
    User::from_name(name).ok()?.map(|user| Account { uid: user.uid.as_raw(), gid: user.gid.as_raw() })
}

/// The home directory of a user.
#[must_use]
pub fn home(name: &str) -> Option<PathBuf> {
    Some(User::from_name(name).ok()??.dir).filter(|home| home.is_absolute())
}

/// Runs `work` on a thread that has a user's IDs and groups. On Linux these belong to a thread, and are inherited by the
/// threads and processes that it starts.
///
/// # Errors
/// The IDs cannot be changed.
pub fn run_as<T: Send>(name: &str, account: Account, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let groups = getgrouplist(&CString::new(name)?, account.gid.into())?;
    let groups: Vec<Gid> = groups.into_iter().map(|group| Gid::from_raw(group.as_raw())).collect();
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
    // A container can run with an ID that no user has.
    name_of(rustix::process::geteuid().as_raw())
        .or_else(|| ["LOGNAME", "USER"].into_iter().find_map(|v| std::env::var(v).ok().filter(|n| !n.is_empty())))
}

#[must_use]
pub fn name_of(uid: u32) -> Option<String> {
    Some(User::from_uid(uid.into()).ok()??.name)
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
