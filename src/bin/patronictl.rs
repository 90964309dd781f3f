//! `patronictl`: the administration tool.

fn main() -> std::process::ExitCode {
    patroni::ctl::main().into()
}
