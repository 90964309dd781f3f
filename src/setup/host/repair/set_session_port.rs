//! `patroni set-session-port`.

use super::address::save_config;
use super::host::Host;
use crate::config::yaml;
use crate::membership;
use crate::setup::host::service::Service;
use crate::setup::host::{say, text};
use crate::types::address::join;
use serde_json::json;

const KEY: &str = "session_listen";

pub(super) fn run(host: &Host<'_>, port: Option<u16>) -> Result<(), String> {
    host.require_member()?;
    host.data_dir().ok_or("a witness has no proxy; run this command on the other members")?;
    let (file, own) = (&host.options.config, host.state.entry().map_err(text)?);
    let (before, listen) = (membership::read(file).map_err(text)?, port.map(|port| join(&own.address, port)));
    let content = edited(&before, listen.as_deref())
        .ok_or_else(|| format!("change proxy.{KEY} in {} by hand, and reload the agent", file.display()))?;
    if let Some(listen) = listen.as_ref().filter(|_| yaml::load(&before, "") != yaml::load(&content, "")) {
        let ports = own.ports;
        if [ports.postgres, ports.api, ports.raft, ports.proxy_primary, ports.proxy_replica].contains(&port) {
            return Err(format!("this member uses {listen} already; choose another port"));
        }
        std::net::TcpListener::bind(listen).map_err(|error| format!("{listen}: {error}; choose another port"))?;
    }
    let change = listen.map_or("close the session port and its sessions".to_owned(), |it| format!("listen on {it}"));
    if !host.options.confirm(&[format!("change proxy.{KEY} in {}, and reload the agent", file.display()), change])? {
        return Ok(());
    }
    save_config(file, &content).map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    match &host.service {
        Service::Installed(_) => host.service.control("reload")?,
        _ => say(format!("Reload the agent:\n  patronictl reload {} {} --force", host.state.scope, host.state.name)),
    }
    let option = if port.is_some() { "--sessions" } else { "--uri" };
    say(format!("Run the same command on the other members. Then give clients `patronictl dsn {option}`."));
    Ok(())
}

/// Edits the text, to keep the operator's comments. `None` if the result would not have the intended meaning.
fn edited(content: &str, listen: Option<&str>) -> Option<String> {
    let mut wanted = yaml::load(content, "").ok()?;
    let section = wanted.get_mut("proxy")?.as_object_mut()?;
    section.shift_remove(KEY);
    section.extend(listen.map(|listen| (KEY.to_owned(), json!(listen))));
    let mut result = String::new();
    for line in content.lines().filter(|line| !line.trim_start().starts_with(KEY)) {
        result += &format!("{line}\n");
        let indent = line.split_once("primary_listen:").map(|(indent, _)| indent).filter(|it| it.trim().is_empty());
        if let (Some(indent), Some(listen)) = (indent, listen) {
            result += &format!("{indent}{KEY}: '{listen}'\n");
        }
    }
    (yaml::load(&result, "") == Ok(wanted)).then_some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_is_edited() {
        let plain = "# mine\nproxy:\n    primary_listen: a:1\nscope: a\n";
        let with = edited(plain, Some("[::1]:2")).unwrap();
        assert_eq!([edited(&with, Some("[::1]:2")).unwrap(), edited(&with, None).unwrap()], [&with, plain]);
        assert_eq!(edited("proxy: {primary_listen: 'a:1'}", Some("a:2")), None);
    }
}
