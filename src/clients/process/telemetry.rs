//! Brings the proxy's log lines and metrics to the agent, which owns the log file and /metrics.

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Counter,
    Gauge,
}

#[derive(Serialize, Deserialize)]
pub struct Sample {
    pub name: String,
    labels: Vec<(String, String)>,
    value: Value,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    /// The increase of a counter since the last sample.
    Increase(u64),
    Gauge(f64),
}

type Series = BTreeMap<(Key, Kind), Arc<AtomicU64>>;

/// The recorder of the proxy's process.
#[derive(Clone, Default)]
pub struct Meters(Arc<Mutex<Series>>);

impl Meters {
    fn cell(&self, key: &Key, kind: Kind) -> Arc<AtomicU64> {
        Arc::clone(self.0.lock().entry((key.clone(), kind)).or_default())
    }

    pub fn take_samples(&self) -> Vec<Sample> {
        let sample = |((key, kind), cell): (&(Key, Kind), &Arc<AtomicU64>)| Sample {
            name: key.name().to_owned(),
            labels: key.labels().map(|label| (label.key().to_owned(), label.value().to_owned())).collect(),
            value: match kind {
                Kind::Counter => Value::Increase(cell.swap(0, Relaxed)),
                Kind::Gauge => Value::Gauge(f64::from_bits(cell.load(Relaxed))),
            },
        };
        let series = self.0.lock();
        series.iter().map(sample).filter(|sample| sample.value != Value::Increase(0)).collect()
    }
}

/// The agent has the descriptions, and the proxy has no histogram.
impl Recorder for Meters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key, Kind::Counter))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key, Kind::Gauge))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

type SeriesName = (String, Vec<(String, String)>);

/// One proxy's part of the agent's gauges, which are sums over all proxies.
#[derive(Default)]
pub struct Share(BTreeMap<SeriesName, f64>);

impl Share {
    pub fn record(&mut self, samples: Vec<Sample>) {
        let mut former = std::mem::take(&mut self.0);
        for Sample { name, labels, value } in samples {
            match value {
                Value::Increase(count) => metrics::counter!(name, &labels).increment(count),
                Value::Gauge(value) => {
                    let (gauge, series) = (metrics::gauge!(name.clone(), &labels), (name, labels));
                    gauge.increment(value - former.remove(&series).unwrap_or_default());
                    self.0.insert(series, value);
                }
            }
        }
        for ((name, labels), value) in former {
            metrics::gauge!(name, &labels).decrement(value);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.record(Vec::new());
    }
}

/// Queues log lines for the agent. Those that do not fit are dropped.
pub struct LogQueue(pub mpsc::Sender<(Level, String)>);

impl<S: Subscriber> Layer<S> for LogQueue {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| text += &format!("{value:?}"));
        drop(self.0.try_send((*event.metadata().level(), text)));
    }
}

/// Writes a line of the proxy to the agent's log.
pub fn log(level: &str, text: &str) {
    match level {
        "ERROR" => tracing::error!(target: "patroni::clients::proxy", "{text}"),
        "WARN" => tracing::warn!(target: "patroni::clients::proxy", "{text}"),
        _ => tracing::info!(target: "patroni::clients::proxy", "{text}"),
    }
}
