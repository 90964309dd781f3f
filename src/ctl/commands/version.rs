//! `patronictl version`.

use crate::ctl::CtlError;
use crate::ctl::context::{Context, QUICK};
use crate::ctl::output::ReportFormat;
use crate::ctl::report_args::Version;
use crate::diagnosis::units::server_version;
use hyper::Method;
use serde_json::{Value, json};

/// Prints patronictl's version and, given a cluster, the versions of its members.
pub async fn run(context: &mut Context<'_>, args: &Version) -> Result<(), CtlError> {
    let is_pretty = args.format == ReportFormat::Pretty;
    context.console.set_format(args.format);
    if is_pretty {
        context.console.line(&format!("patronictl version {}", crate::PATRONI_VERSION));
        // Scripts expect Patroni's text on standard output.
        let (own, patroni) = (crate::OWN_VERSION, crate::PATRONI_VERSION);
        context.console.complain(&format!("patronictl {own} in Rust, behaving as Patroni {patroni}"));
    }
    let mut members = Vec::new();
    if let Some(name) = &args.cluster_name {
        if is_pretty {
            context.console.line("");
        }
        let clusters = context.load_all(name).await?;
        let asked = |name: &str| args.member_names.is_empty() || args.member_names.iter().any(|n| n == name);
        for member in clusters.members().filter(|m| m.data.api_url.is_some() && asked(m.name.as_str())) {
            let response = context.request(member, Method::GET, "patroni", None, QUICK).await;
            let line = match response.map(|response| response.json().unwrap_or_default()) {
                Ok(status) => {
                    let (patroni, postgresql) = (status.pointer("/patroni/version"), server(&status));
                    members.push(json!({"name": member.name, "patroni": patroni, "postgresql": postgresql}));
                    versions(&status)
                }
                Err(error) => {
                    context.console.fail();
                    members.push(json!({"name": member.name, "error": error.to_string()}));
                    format!("failed to get version: {error}")
                }
            };
            if is_pretty {
                context.console.line(&format!("{}: {line}", member.name));
            }
        }
    }
    let result =
        json!({"patronictl": crate::PATRONI_VERSION, "release": env!("CARGO_PKG_VERSION"), "members": members});
    context.console.result(&result);
    Ok(())
}

fn server(status: &Value) -> Option<String> {
    status.get("server_version").and_then(Value::as_u64).filter(|version| *version != 0).map(server_version)
}

fn versions(status: &Value) -> String {
    let agent = status.pointer("/patroni/version").and_then(Value::as_str).unwrap_or("None");
    let server = server(status).map_or_else(String::new, |version| format!(" PostgreSQL {version}"));
    format!("Patroni {agent}{server}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_shown() {
        for (status, text) in [
            (json!({"patroni": {"version": "4.1.5"}, "server_version": 150018}), "Patroni 4.1.5 PostgreSQL 15.18"),
            (json!({"patroni": {"version": "1.0"}, "server_version": 90624}), "Patroni 1.0 PostgreSQL 9.6.24"),
            (json!({"patroni": {"version": "4.1.5"}}), "Patroni 4.1.5"),
            (json!(null), "Patroni None"),
        ] {
            assert_eq!(versions(&status), text);
        }
    }
}
