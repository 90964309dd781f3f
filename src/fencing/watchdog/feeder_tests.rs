use super::*;
use crate::fencing::watchdog::driver;
use crate::sys::watchdog::{MAGIC_CLOSE, OpenWatchdog, WatchdogSupport};
use crate::test_settings::settings;
use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The scripted behaviour of a kernel device.
#[derive(Clone, Default)]
struct Script {
    options: u32,
    /// A timeout that cannot be changed.
    fixed: Option<i32>,
    cannot_open: bool,
    /// The device supports only writes.
    mute: bool,
    cannot_write: bool,
    /// The longest timeout that it accepts.
    longest: Option<i32>,
    unstoppable: bool,
}

#[derive(Default)]
struct Machine {
    script: Script,
    timeout: i32,
    /// The calls made to the device.
    seen: Vec<String>,
}

thread_local! {
    static MACHINE: RefCell<Machine> = RefCell::default();
}

struct Double;

fn machine<T>(f: impl FnOnce(&mut Machine) -> T) -> T {
    MACHINE.with_borrow_mut(f)
}

fn busy() -> io::Error {
    io::Error::from_raw_os_error(16)
}

impl OpenWatchdog for Double {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        machine(|m| {
            if m.script.cannot_write {
                return Err(busy());
            }
            m.seen.push(String::from_utf8_lossy(bytes).into_owned());
            Ok(())
        })
    }

    fn support(&self) -> io::Result<WatchdogSupport> {
        machine(|m| match m.script.mute {
            true => Err(busy()),
            false => Ok(WatchdogSupport { options: m.script.options, firmware: 7, identity: "Double".to_owned() }),
        })
    }

    fn set_timeout(&mut self, seconds: i32) -> io::Result<()> {
        machine(|m| {
            if m.script.fixed.is_some() || m.script.mute || m.script.longest.is_some_and(|longest| seconds > longest) {
                return Err(busy());
            }
            m.seen.push(format!("set {seconds}"));
            m.timeout = seconds;
            Ok(())
        })
    }

    fn timeout(&self) -> io::Result<i32> {
        machine(|m| if m.script.mute { Err(busy()) } else { Ok(m.script.fixed.unwrap_or(m.timeout)) })
    }

    fn is_unstoppable(&self) -> bool {
        machine(|m| m.script.unstoppable)
    }
}

impl Drop for Double {
    fn drop(&mut self) {
        machine(|m| m.seen.push("closed".to_owned()));
    }
}

fn scripted(name: &str) -> Option<OpenDevice> {
    let open: OpenDevice = Arc::new(|_: &Path| {
        machine(|m| {
            if m.script.cannot_open {
                return Err(busy());
            }
            m.seen.push("open".to_owned());
            Ok(Box::new(Double) as Box<dyn OpenWatchdog>)
        })
    });
    (name == "default").then_some(open)
}

fn plan(mode: WatchdogMode, ttl: u64, loop_wait: u64, safety_margin: i64) -> WatchdogPlan {
    WatchdogPlan::new(&settings(|s| {
        s.watchdog.mode = mode;
        s.watchdog.safety_margin = safety_margin;
        s.watchdog.device = "/dev/null".into();
        s.global.ttl = Duration::from_secs(ttl);
        s.global.loop_wait = Duration::from_secs(loop_wait);
    }))
}

fn default_plan(mode: WatchdogMode) -> WatchdogPlan {
    plan(mode, 30, 10, 5)
}

/// A feeder for a fully capable device, modified by `change`.
fn feeder(plan: WatchdogPlan, change: impl FnOnce(&mut Script)) -> Feeder {
    let mut script = Script { options: MAGIC_CLOSE, ..Script::default() };
    change(&mut script);
    machine(|m| *m = Machine { script, timeout: 60, seen: Vec::new() });
    Feeder::new(plan, scripted).unwrap()
}

fn seen() -> Vec<String> {
    machine(|m| std::mem::take(&mut m.seen))
}

/// The lines that `work` logs.
fn lines(work: impl FnOnce()) -> Vec<String> {
    let lines = Arc::new(Mutex::new(Vec::new()));
    tracing::subscriber::with_default(tracing_subscriber::registry().with(Lines(Arc::clone(&lines))), work);
    std::mem::take(&mut *lines.lock().unwrap())
}

struct Lines(Arc<Mutex<Vec<String>>>);

impl<S: tracing::Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut text = Text(format!("{}: ", event.metadata().level()));
        event.record(&mut text);
        self.0.lock().unwrap().push(text.0);
    }
}

struct Text(String);

impl tracing::field::Visit for Text {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0 += &format!("{value:?}");
        }
    }
}

use WatchdogMode::{Automatic, Off, Required};

#[test]
fn a_device_is_opened_set_fed_and_closed_with_the_magic_character() {
    for mode in [Automatic, Required] {
        let mut feeder = feeder(default_plan(mode), |_| {});
        assert!(seen().is_empty() && feeder.state().wanted && !feeder.state().active, "nothing is opened yet");
        feeder.keepalive();
        feeder.disable();
        assert!(seen().is_empty(), "an unarmed device is not fed");
        assert!(feeder.activate());
        assert_eq!(seen(), ["open", "set 25", "1"]);
        assert!(feeder.state().active && feeder.state().healthy);
        feeder.keepalive();
        feeder.keepalive();
        feeder.disable();
        assert_eq!(seen(), ["1", "1", "V", "closed"]);
        assert!(!feeder.state().active && feeder.state().wanted);
        assert!(feeder.activate(), "and again");
        assert_eq!(seen(), ["open", "set 25", "1"]);
    }
}

#[test]
fn without_the_magic_character_it_stays_armed() {
    let mut armed = feeder(default_plan(Required), |_| {});
    armed.activate();
    seen();
    drop(armed);
    assert_eq!(seen(), ["closed"], "the process ended: no V");
}

#[test]
fn the_timeout_is_the_lease_less_the_margin() {
    for (ttl, loop_wait, margin, timeout, slack) in
        [(30, 10, 5, 25, 15), (30, 10, -1, 15, 5), (21, 10, -1, 10, 0), (30, 10, 0, 30, 20), (20, 10, 15, 5, -5)]
    {
        let plan = plan(Automatic, ttl, loop_wait, margin);
        assert_eq!((plan.timeout(), plan.slack()), (timeout, slack), "{ttl} {loop_wait} {margin}");
    }
    // The cycle itself takes time, so a timeout equal to loop_wait would reset a healthy primary.
    for (ttl, led) in [(20, false), (22, false), (24, true)] {
        let mut equal = feeder(plan(Required, ttl, 10, -1), |_| {});
        let logged = lines(|| assert_eq!((equal.state().healthy, equal.activate()), (led, led), "{ttl}"));
        let reason = format!("WARN: loop_wait of 10 seconds is too long for watchdog {} second timeout", ttl / 2);
        assert!(led || logged[0] == reason, "{logged:?}");
    }
    seen();
    let mut tight = feeder(plan(Required, 20, 10, 15), |_| {});
    assert!(!tight.state().healthy && !tight.activate(), "it would fire between two cycles");
    assert!(seen().is_empty());
    let mut tight = feeder(plan(Automatic, 20, 10, 15), |_| {});
    assert!(tight.state().healthy && tight.activate() && !tight.state().active);
}

#[test]
fn a_timeout_that_cannot_be_made_safe() {
    // The timeout exceeds the lease. If the watchdog is required, activation must fail and disarm the device.
    let mut long = feeder(default_plan(Required), |s| s.fixed = Some(60));
    let refused = lines(|| assert!(!long.activate()));
    let reason = "ERROR: Configuration requires watchdog, but a safe watchdog timeout 25 could not be configured. \
                  Watchdog timeout is 60.";
    assert_eq!(refused.last().unwrap(), reason);
    assert_eq!(seen(), ["open", "1", "V", "closed"]);
    assert!(!long.state().healthy, "the member does not join the leader race");
    let mut long = feeder(default_plan(Automatic), |s| s.fixed = Some(60));
    assert!(long.activate() && long.state().active, "better than nothing");
    // The timeout is shorter than a cycle, so it would reset a healthy primary.
    for (mode, led) in [(Required, false), (Automatic, true)] {
        for fixed in [9, 10, 11] {
            let mut short = feeder(default_plan(mode), |s| s.fixed = Some(fixed));
            assert_eq!(short.activate(), led);
            assert_eq!(seen(), ["open", "1", "V", "closed"]);
            assert!(!short.state().active);
        }
    }
    // The timeout is fixed and suitable.
    let mut fixed = feeder(default_plan(Required), |s| s.fixed = Some(15));
    assert!(fixed.activate());
    assert_eq!(seen(), ["open", "1"]);
}

/// The IPMI driver advertises no capabilities but supports everything.
#[test]
fn capabilities_are_probed_and_not_read_from_the_flags() {
    let mut modest = feeder(default_plan(Required), |s| s.options = 0);
    let logged = lines(|| assert!(modest.activate() && modest.state().active));
    assert!(logged[0].starts_with("INFO: The watchdog may be disabled if this agent dies"), "{logged:?}");
    assert_eq!(lines(|| modest.disable()), Vec::<String>::new());
    assert_eq!(seen(), ["open", "set 25", "1", "V", "closed"]);
    assert!(!modest.state().active);
}

#[test]
fn a_device_that_fails_is_given_up_until_the_settings_change() {
    for (mode, led) in [(Required, false), (Automatic, true)] {
        let mut broken = feeder(default_plan(mode), |s| s.cannot_open = true);
        assert!(broken.state().healthy, "not known yet");
        let logged = lines(|| assert_eq!(broken.activate(), led));
        let failed = "Could not activate Linux watchdog device at /dev/null: Can't open watchdog device: \
                      Device or resource busy (os error 16): '/dev/null'";
        let error = "ERROR: Configuration requires watchdog, but watchdog could not be configured.";
        let wanted =
            if led { vec![format!("DEBUG: {failed}")] } else { vec![format!("WARN: {failed}"), error.to_owned()] };
        assert_eq!(logged, wanted);
        assert_eq!((broken.state().healthy, broken.state().wanted), (led, !led));
        machine(|m| m.script.cannot_open = false);
        assert_eq!(broken.activate(), led);
        assert!(seen().is_empty());
        broken.adopt(plan(mode, 40, 10, 5));
        assert!(broken.state().healthy && broken.activate() && broken.state().active);
        assert_eq!(seen(), ["open", "set 35", "1"]);
    }
    let mut mute = feeder(default_plan(Required), |s| s.mute = true);
    assert!(!mute.activate());
    assert_eq!(seen(), ["open", "V", "closed"], "it is not left armed");
    let missing = WatchdogPlan::new(&settings(|s| {
        s.watchdog.mode = Required;
        s.watchdog.device = "/nowhere/watchdog".into();
    }));
    assert!(!feeder(missing, |_| {}).state().healthy);
}

#[test]
fn a_device_that_cannot_be_disabled_is_also_fed_by_a_non_leader() {
    let mut stubborn = feeder(default_plan(Required), |s| s.unstoppable = true);
    assert_eq!(stubborn.feed_at_rest(), None);
    let activated = lines(|| assert!(stubborn.activate()));
    let warning = "WARN: Watchdog implementation can't be disabled. When this agent exits, the system will reboot unless \
             another agent is started in time.";
    let activation = "INFO: Double (firmware 7) at /dev/null activated with 25 second timeout, timing slack 15 seconds";
    assert_eq!(activated, [warning, activation]);
    assert_eq!(stubborn.feed_at_rest(), None, "a leader feeds it by renewals only");
    assert_eq!(seen(), ["open", "set 25", "1"]);
    let warning = "WARN: Watchdog implementation can't be disabled. It is fed while this agent runs; the system will reboot \
                   600 seconds after the agent exits unless another agent is started.";
    assert_eq!(lines(|| stubborn.disable()), [warning]);
    assert_eq!(seen(), ["set 600", "V"]);
    assert!(!stubborn.state().active && stubborn.state().healthy);
    assert_eq!(stubborn.feed_at_rest(), Some(Duration::from_secs(200)));
    stubborn.keepalive();
    assert_eq!(seen(), ["V"]);
    // When this member is the leader again, the device is used normally.
    assert!(stubborn.activate() && stubborn.state().active);
    assert_eq!((seen(), stubborn.feed_at_rest()), (vec!["set 25".to_owned(), "1".to_owned()], None));
    // Switching the watchdog off does not close it either.
    stubborn.adopt(default_plan(Off));
    assert_eq!(
        (seen(), stubborn.feed_at_rest()),
        (vec!["set 600".to_owned(), "V".to_owned()], Some(Duration::from_secs(200)))
    );
    stubborn.adopt(default_plan(Automatic));
    assert!(stubborn.activate());
    assert_eq!(seen(), ["V", "set 25", "1"]);
    // The device rejects long timeouts, or has one that is too short for a leader.
    for (fixed, longest, interval) in [(Some(9), None, 3), (None, Some(100), 25)] {
        let mut short =
            feeder(default_plan(Automatic), |s| (s.unstoppable, s.fixed, s.longest) = (true, fixed, longest));
        short.activate();
        short.disable();
        assert_eq!((short.state().active, short.feed_at_rest()), (false, Some(Duration::from_secs(interval))));
        assert!(!seen().contains(&"closed".to_owned()));
    }
}

#[test]
fn a_device_left_armed_by_an_earlier_process_is_taken_over() {
    let mut child_kind = feeder(default_plan(Automatic), |_| {});
    child_kind.take_over();
    assert_eq!(seen(), ["open"], "its timer keeps running until it is fed or disarmed");
    assert!(child_kind.state().active);
    child_kind.keepalive();
    assert_eq!(seen(), ["1", "set 25", "1"]);
    let mut child_kind = feeder(default_plan(Required), |_| {});
    child_kind.take_over();
    child_kind.disable();
    assert_eq!(seen(), ["open", "V", "closed"]);
    let mut busy = feeder(default_plan(Required), |s| s.cannot_open = true);
    busy.take_over();
    assert!(!busy.state().active && busy.state().healthy);
}

#[test]
fn other_settings_take_effect_with_the_next_renewal() {
    let mut armed = feeder(default_plan(Automatic), |_| {});
    armed.activate();
    seen();
    armed.adopt(plan(Automatic, 40, 10, 5));
    assert!(seen().is_empty());
    let updated = lines(|| armed.keepalive());
    assert_eq!(
        updated,
        ["INFO: Double (firmware 7) at /dev/null updated with 35 second timeout, timing slack 25 seconds"]
    );
    assert_eq!(seen(), ["1", "set 35"]);
    armed.adopt(plan(Required, 40, 10, -1));
    armed.keepalive();
    assert_eq!(seen(), ["1", "set 20", "1"]);
    assert!(armed.state().active && armed.state().required);
    armed.adopt(plan(Required, 20, 10, 15));
    armed.keepalive();
    assert_eq!(seen(), ["1", "V", "closed"], "no safe timeout is left");
    assert!(!armed.state().healthy && !armed.state().active);
}

#[test]
fn one_that_is_switched_off_is_disabled_at_once_and_one_that_is_switched_on_is_wanted() {
    let mut feeder = feeder(default_plan(Required), |_| {});
    feeder.activate();
    seen();
    feeder.adopt(default_plan(Off));
    assert_eq!(seen(), ["V", "closed"]);
    assert_eq!(feeder.state(), WatchdogState { healthy: true, ..WatchdogState::default() });
    assert!(feeder.activate() && seen().is_empty());
    feeder.adopt(default_plan(Automatic));
    assert!(feeder.state().wanted && feeder.activate());
    assert_eq!(seen(), ["open", "set 25", "1"]);
}

#[test]
fn another_device_takes_the_place_of_an_armed_one() {
    let mut armed = feeder(default_plan(Automatic), |_| {});
    armed.activate();
    seen();
    let other = WatchdogPlan::new(&settings(|s| {
        s.watchdog.mode = Automatic;
        s.watchdog.device = "/dev/zero".into();
    }));
    armed.adopt(other);
    armed.keepalive();
    assert_eq!(seen(), ["1", "V", "closed", "open", "set 25", "1"]);
}

#[test]
fn a_required_watchdog_needs_a_driver() {
    let plan = |mode, name: &str| {
        WatchdogPlan::new(&settings(|s| {
            s.watchdog.mode = mode;
            s.watchdog.driver = name.to_owned();
        }))
    };
    let error = Feeder::new(plan(Required, "other"), driver).err().unwrap();
    assert_eq!(error, "Configuration requires a watchdog, but watchdog is not supported on this platform.");
    assert!(!Feeder::new(plan(Automatic, "other"), driver).unwrap().state().wanted);
    assert!(Feeder::new(plan(Required, "testing"), driver).is_ok());
}

#[test]
fn a_device_that_takes_no_writes_is_reported_and_kept() {
    let mut armed = feeder(default_plan(Required), |_| {});
    armed.activate();
    machine(|m| m.script.cannot_write = true);
    armed.keepalive();
    armed.disable();
    assert!(armed.state().active, "it is still armed, and disabling it is retried");
    machine(|m| m.script.cannot_write = false);
    armed.disable();
    assert!(!armed.state().active);
}
