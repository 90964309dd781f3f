//! Prints events to stderr with virtual timestamps. `PATRONI_RAFT_LOG` is a substring of the targets, or `1` for this
//! crate.

use std::fmt::{Debug, Write};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

struct Print {
    target: String,
    start: tokio::time::Instant,
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let name = field.name();
        let result = if name == "message" { write!(self.0, " {value:?}") } else { write!(self.0, " {name}={value:?}") };
        result.unwrap();
    }
}

impl<S: Subscriber> Layer<S> for Print {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        if metadata.target().contains(&self.target) && *metadata.level() <= Level::INFO {
            let mut line = Line(String::new());
            event.record(&mut line);
            eprintln!(
                "{:9.3} {} {}{}",
                self.start.elapsed().as_secs_f64(),
                metadata.level(),
                metadata.target(),
                line.0
            );
        }
    }
}

/// Prints until the guard is dropped.
pub fn print() -> Option<tracing::subscriber::DefaultGuard> {
    let target = std::env::var("PATRONI_RAFT_LOG").ok()?;
    let target = if target == "1" { "patroni".to_owned() } else { target };
    #[expect(clippy::disallowed_methods, reason = "virtual time")]
    let start = tokio::time::Instant::now();
    Some(tracing::subscriber::set_default(tracing_subscriber::registry().with(Print { target, start })))
}
