//! Keeps a process working while its host has no file descriptors, memory or threads left.

use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
use std::cell::Cell;
use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A new thread aborts the process if it cannot map its signal stack. Without memory it gets that far only on the stack
/// of a thread that has exited, which glibc reuses if it is large enough. So a blocking thread, which can start at any
/// time and never exits, has a larger stack than the default of 2 MiB.
const BLOCKING_STACK: usize = (2 << 20) + (64 << 10);
const SHORT_LIVED_STACK: usize = 1 << 20;

thread_local! {
    static SHORTAGES: Cell<u64> = const { Cell::new(0) };
}

/// Passes on the result of a read, and records a shortage for [`complete`].
///
/// # Errors
/// Those of `result`.
pub fn noted<T>(result: io::Result<T>) -> io::Result<T> {
    result.inspect_err(|error| {
        if matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) {
            SHORTAGES.set(SHORTAGES.get().wrapping_add(1));
        }
    })
}

/// `None` if a [`noted`] read lacked a descriptor or memory, so that a file or a process may only seem to be missing.
pub fn complete<T>(inspect: impl FnOnce() -> T) -> Option<T> {
    let before = SHORTAGES.get();
    let result = inspect();
    (SHORTAGES.get() == before).then_some(result)
}

/// Makes the heap grow 16 MiB ahead of its use, because a refused allocation aborts the process. The reserve is not
/// touched, and executed programs do not inherit the settings. Call this before any thread is started.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code)]
pub fn reserve_memory() {
    const RESERVE: libc::c_int = 16 << 20;
    // The arena of another thread would have no reserve.
    for (name, value) in [(libc::M_TOP_PAD, RESERVE), (libc::M_TRIM_THRESHOLD, 2 * RESERVE), (libc::M_ARENA_MAX, 1)] {
        // SAFETY: mallopt takes only numbers, and no other thread is allocating.
        unsafe { libc::mallopt(name, value) };
    }
    // The reserve is added when the heap grows. A larger block would get a mapping of its own.
    drop(std::hint::black_box([(); 4].map(|()| Vec::<u8>::with_capacity(100_000))));
}

/// Only glibc has these settings.
#[cfg(not(target_env = "gnu"))]
pub fn reserve_memory() {}

/// Builds a runtime that always has a blocking thread. When no new thread can be created, work waits for an existing
/// one, but with none the runtime panics.
///
/// # Errors
/// The runtime cannot be created.
pub fn runtime(builder: &mut Builder) -> io::Result<Runtime> {
    let runtime = builder
        .enable_all()
        .thread_stack_size(BLOCKING_STACK)
        .thread_keep_alive(Duration::from_hours(365 * 24))
        .build()?;
    runtime.spawn_blocking(|| {});
    Ok(runtime)
}

/// Starts a thread that exits before the process does, and returns whether it has started. It can reuse an earlier
/// one's stack, so this first checks that memory is left.
#[expect(unsafe_code)]
pub fn short_lived_thread(name: &str, work: impl FnOnce() + Send + 'static) -> bool {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses an unused address, and nothing refers to the mapping.
    let has_memory = unsafe {
        let mapped = mmap_anonymous(std::ptr::null_mut(), SHORT_LIVED_STACK, access, MapFlags::PRIVATE);
        mapped.and_then(|address| munmap(address, SHORT_LIVED_STACK)).is_ok()
    };
    has_memory && std::thread::Builder::new().name(name.to_owned()).stack_size(SHORT_LIVED_STACK).spawn(work).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_makes_an_inspection_incomplete() {
        let is_complete = |errno: Errno| complete(|| noted::<()>(Err(errno.into()))).is_some();
        assert_eq!([Errno::MFILE, Errno::NFILE, Errno::NOMEM].map(is_complete), [false; 3]);
        assert_eq!([Errno::IO, Errno::ACCESS, Errno::NOENT].map(is_complete), [true; 3]);
    }
}
