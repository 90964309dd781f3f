//! The operating system: processes, pidfd, signals, durable files. The only module with `unsafe`.

mod alarm;
pub mod detach;
pub mod disk_probe;
pub mod durable;
pub mod file_lock;
mod file_mask;
pub mod guarding;
pub mod hangup;
pub mod init;
mod interfaces;
mod memory;
pub mod notify;
mod orphan;
mod owner;
mod pidfd;
mod priority;
mod process;
mod run;
pub mod shortage;
pub mod tcp;
pub mod temporary;
pub mod terminal;
pub mod unit;
mod user;
pub mod vip;
pub mod watchdog;

pub use alarm::Alarm;
pub use file_mask::start_with_umask;
pub use interfaces::interfaces;
pub use memory::memory;
pub use orphan::end_with_parent;
pub use pidfd::{Process, readable};
pub use priority::raise_priority;
pub use process::{
    ProcessStat, arguments, boot_epoch, children_of, command_line, cwd_is, descendants_of, executable_name,
    has_as_input, is_running, is_suspended, is_thread, kernel_name, process_stats, sees_other_directory,
    sees_same_directory, server_processes, start_epoch, stat, status, umask, with_input,
};
pub use run::{SYSTEM_PATH, find_program, find_program_in, output, system_program};
pub use user::{Account, account, home, name_of, run_as, user_name};
