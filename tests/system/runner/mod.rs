//! The harness of `tests/system/main.rs`. Unlike the standard one, it decides at run time which tests are skipped, and runs a
//! test in several variants. A test is declared like this, where the last three attributes are optional:
//!
//! ```text
//! #[apply(system_test)]
//! #[needs(Etcd, Python)]
//! #[also_on(Raft, Postgres18)]
//! #[real_time]
//! fn name() { ... }
//! ```
//!
//! A test with an unmet [`Need`] is reported as skipped. Each [`Variant`] adds a test such as `name@raft`. A test with
//! real-time deadlines is called `name@real-time`, which puts it into the quiet phase of `.config/nextest.toml`.
//! Every test has its own process.

mod needs;
mod variants;

pub use needs::Need;
pub use variants::{Dcs, Parameters, Variant};

use libtest_mimic::{Arguments, Failed, Trial};
use std::process::{Command, ExitCode, Stdio};
use std::sync::OnceLock;

/// Registers a test. See the module's documentation.
macro_rules! system_test {
    (
        $(#[doc = $doc:literal])*
        $(#[needs($($need:ident),+)])?
        $(#[also_on($($variant:ident),+)])?
        $(#[real_time $($real_time:literal)?])?
        fn $name:ident() $body:block
    ) => {
        $(#[doc = $doc])*
        fn $name() $body

        inventory::submit!(crate::runner::Test {
            path: concat!(module_path!(), "::", stringify!($name)),
            body: $name,
            needs: &[$($(crate::runner::Need::$need),+)?],
            also_on: &[$($(crate::runner::Variant::$variant),+)?],
            is_real_time: !concat!($("real_time", $($real_time)?)?).is_empty(),
        });
    };
    ($(#[$($attribute:tt)+])* async fn $name:ident() $body:block) => {
        system_test! { $(#[$($attribute)+])* fn $name() { crate::runner::block_on(async $body) } }
    };
}

/// What [`system_test`] registers.
pub struct Test {
    pub path: &'static str,
    pub body: fn(),
    pub needs: &'static [Need],
    pub also_on: &'static [Variant],
    pub is_real_time: bool,
}

inventory::collect!(Test);

/// A test in one variant.
struct Case {
    name: String,
    body: fn(),
    needs: Vec<Need>,
    parameters: Parameters,
}

static RUNNING: OnceLock<Case> = OnceLock::new();

/// The parameters of the test that this process runs.
pub fn parameters() -> Parameters {
    RUNNING.get().expect("a running test").parameters
}

/// Whether this is `make test-full`, in which some tests use all of their cases.
pub fn is_full() -> bool {
    std::env::var_os("PATRONI_TEST_FULL").is_some()
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Runs the current test in a second process, whose user or environment `prepare` changes.
#[track_caller]
pub fn run_again(prepare: impl FnOnce(&mut Command)) {
    let mut command = process_for(&RUNNING.get().expect("a running test").name);
    prepare(&mut command);
    assert!(command.status().unwrap().success(), "the test failed in its second process");
}

fn process_for(name: &str) -> Command {
    // Unlike the program's path, this is accessible after a change of the user.
    let mut command = Command::new("/proc/self/exe");
    command.args(["--exact", name, "--include-ignored", "--nocapture"]).stdin(Stdio::null());
    command
}

impl Test {
    fn cases(&self) -> impl Iterator<Item = Case> {
        let variants = self.also_on.iter().copied().filter(|variant| variant.is_wanted());
        [None].into_iter().chain(variants.map(Some)).map(|variant| self.case(variant))
    }

    fn case(&self, variant: Option<Variant>) -> Case {
        let mut name = self.path.split_once("::").expect("the name of the crate").1.to_owned();
        let mut needs = self.needs.to_vec();
        if let Some(variant) = variant {
            name = format!("{name}@{}", variant.name());
            needs.splice(0..0, variant.need());
        }
        let parameters = Parameters::of(variant);
        if self.is_real_time {
            name += "@real-time";
        }
        Case { name, body: self.body, needs, parameters }
    }
}

impl Case {
    /// The first need for which the test is skipped.
    fn lacks(&self) -> Option<Need> {
        self.needs.iter().copied().find(|need| !need.is_required() && !need.is_met(self.parameters))
    }

    fn run_here(mut self) -> Result<(), Failed> {
        // `--ignored` and `PATRONI_TEST_REQUIRE` select tests whose needs may not be met.
        let mut needs = self.needs.iter().filter(|need| !need.is_choice());
        if let Some(need) = needs.find(|need| !need.is_met(self.parameters)) {
            return Err(format!("this test needs {}", need.description()).into());
        }
        if self.needs.contains(&Need::FailoverSlots) {
            self.parameters = self.parameters.with_at_least(17).expect("the need is met");
        }
        crate::common::scratch::use_memory();
        let body = self.body;
        assert!(RUNNING.set(self).is_ok(), "a process runs one test");
        body();
        Ok(())
    }

    fn run_in_own_process(&self, shows_output: bool) -> Result<(), Failed> {
        let output = tempfile::NamedTempFile::new()?;
        let mut command = process_for(&self.name);
        if !shows_output {
            command.stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
        }
        if command.status()?.success() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&std::fs::read(output.path())?).into())
    }
}

/// The options and the filters. The library takes only one filter, unlike the standard harness.
fn arguments() -> (Arguments, Vec<String>) {
    const WITH_VALUE: [&str; 6] = ["--color", "--format", "--logfile", "--skip", "--test-threads", "-Z"];
    let (mut options, mut filters) = (Vec::<String>::new(), Vec::new());
    for word in std::env::args() {
        let is_value = options.last().is_none_or(|last| WITH_VALUE.contains(&last.as_str()));
        if is_value || word.starts_with('-') { options.push(word) } else { filters.push(word) }
    }
    (Arguments::from_iter(options), filters)
}

pub fn main() -> ExitCode {
    let (arguments, filters) = arguments();
    let mut cases: Vec<Case> = inventory::iter::<Test>().flat_map(Test::cases).collect();
    for name in Need::required() {
        let is_used = cases.iter().flat_map(|case| &case.needs).any(|need| format!("{need:?}") == name);
        assert!(
            is_used || name == "all",
            "PATRONI_TEST_REQUIRE: no test needs {name}; see tests/system/runner/needs.rs"
        );
    }
    cases.sort_by(|one, other| one.name.cmp(&other.name));
    let is_selected = |name: &str, filter: &str| if arguments.exact { name == filter } else { name.contains(filter) };
    cases.retain(|case| filters.is_empty() || filters.iter().any(|filter| is_selected(&case.name, filter)));
    let is_single = arguments.exact && filters.len() == 1;
    if is_single && cases.is_empty() {
        eprintln!("There is no test {}. Use --list to see the names.", filters[0]);
        return ExitCode::FAILURE;
    }
    // nextest passes a format.
    if arguments.list && arguments.ignored && arguments.format.is_none() {
        print_skipped(&cases);
        return ExitCode::SUCCESS;
    }
    let shows_output = arguments.nocapture;
    let trial = |case: Case| {
        let is_skipped = case.lacks().is_some();
        let name = case.name.clone();
        let run = move || if is_single { case.run_here() } else { case.run_in_own_process(shows_output) };
        Trial::test(name, run).with_ignored_flag(is_skipped)
    };
    libtest_mimic::run(&arguments, cases.into_iter().map(trial).collect()).exit_code()
}

fn print_skipped(cases: &[Case]) {
    let mut skipped: Vec<(Need, &str)> = cases.iter().filter_map(|case| Some((case.lacks()?, &*case.name))).collect();
    skipped.sort();
    for group in skipped.chunk_by(|one, other| one.0 == other.0) {
        println!("Skipped without {}:", group[0].0.description());
        // Hundreds of tests are reserved for other commands.
        match group[0].0 {
            Need::Full => println!("    {} tests", group.len()),
            _ => group.iter().for_each(|(_, name)| println!("    {name}")),
        }
    }
    let uses_citus = cases.iter().any(|case| case.needs.contains(&Need::Citus) && case.lacks().is_none());
    if uses_citus && !crate::cluster::citus::uses_extension(&crate::common::installed::default_postgres()) {
        println!("The tests of Citus used a stand-in for the extension. Install Citus to test the real one.");
    }
}
