//! `patronictl version`.

use crate::ctl::CtlError;
use crate::ctl::context::{Context, QUICK};
use crate::ctl::report_args::Version;
use crate::diagnosis::units::server_version;
use hyper::Method;
use serde_json::Value;

/// Prints patronictl's version and, given a cluster, the versions of its members.
pub async fn run(context: &mut Context<'_>, args: &Version) -> Result<(), CtlError> {
    context.console.line(&format!("patronictl version {}", crate::PATRONI_VERSION));
    let Some(name) = &args.cluster_name else { return Ok(()) };
    context.console.line("");
    let clusters = context.load_all(name).await?;
    let asked = |name: &str| args.member_names.is_empty() || args.member_names.iter().any(|n| n == name);
    for member in clusters.members().filter(|m| m.data.api_url.is_some() && asked(m.name.as_str())) {
        let line = match context.request(member, Method::GET, "patroni", None, QUICK).await {
            Ok(response) => versions(&response.json().unwrap_or_default()),
            Err(error) => {
                context.console.fail();
                format!("failed to get version: {error}")
            }
        };
        context.console.line(&format!("{}: {line}", member.name));
    }
    Ok(())
}

fn versions(status: &Value) -> String {
    let agent = status.pointer("/patroni/version").and_then(Value::as_str).unwrap_or("None");
    let server = status.get("server_version").and_then(Value::as_u64).filter(|v| *v != 0);
    let server = server.map_or_else(String::new, |version| format!(" PostgreSQL {}", server_version(version)));
    format!("Patroni {agent}{server}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
