//! Logs a panic with its backtrace, where Python Patroni would log a traceback.

use super::queue::Shared;
use super::record::source_path;
use std::backtrace::Backtrace;
use std::panic::PanicHookInfo;
use std::sync::Arc;

/// From now on panics go to this log instead of to standard error.
pub(super) fn catch(shared: Arc<Shared>) {
    std::panic::set_hook(Box::new(move |panic| {
        if shared.can_take() {
            report(panic, shared.filter().traceback_at_debug);
        } else {
            eprintln!("{panic}\n{}", Backtrace::force_capture());
        }
    }));
}

/// With `log.traceback_level: DEBUG`, the backtrace is logged separately at that level.
fn report(panic: &PanicHookInfo<'_>, at_debug: bool) {
    let what = panic.payload_as_str().unwrap_or("no reason given");
    let place =
        panic.location().map(|place| format!(" at {}:{}", source_path(place.file()), place.line())).unwrap_or_default();
    let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
    if at_debug {
        tracing::error!("A bug in thread {thread}{place}: {what}");
        tracing::debug!(exc_info = %Backtrace::force_capture(), "Traceback of: {what}");
    } else {
        tracing::error!(exc_info = %Backtrace::force_capture(), "A bug in thread {thread}{place}: {what}");
    }
}
