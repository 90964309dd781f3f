//! `patroni set-session-port` and `patroni set-unlisted-clients`.

use super::address::save_config;
use super::host::Host;
use crate::config::hba::{Danger, Gap, Review, Unlisted};
use crate::config::{Config, yaml};
use crate::membership;
use crate::setup::host::service::Service;
use crate::setup::host::{block_on, say};
use crate::types::address::join;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use serde_json::json;

pub(super) fn session_port(host: &Host<'_>, port: Option<u16>) -> Result<()> {
    const KEY: &str = "session_listen";
    let (before, own) = (read(host)?, host.state.entry()?);
    let listen = port.map(|port| join(&own.address, port));
    let is_new = |listen: &&String| yaml::load(&before, "").is_ok_and(|tree| tree["proxy"][KEY] != **listen);
    if let Some(listen) = listen.as_ref().filter(is_new) {
        let ports = own.ports;
        if [ports.postgres, ports.api, ports.raft, ports.proxy_primary, ports.proxy_replica].contains(&port) {
            bail!("this member uses {listen} already; choose another port");
        }
        std::net::TcpListener::bind(listen).map_err(|error| anyhow!("{listen}: {error:#}; choose another port"))?;
    }
    let effect =
        listen.as_ref().map_or("close the session port and its sessions".to_owned(), |it| format!("listen on {it}"));
    if set(host, &before, KEY, listen.as_deref(), effect)? {
        let option = if port.is_some() { "--sessions" } else { "--uri" };
        say(format!("Run the same command on the other members. Then give clients `patronictl dsn {option}`."));
    }
    Ok(())
}

pub(super) fn unlisted_clients(host: &Host<'_>, mode: Unlisted) -> Result<()> {
    let before = read(host)?;
    match host.machine.as_user(|| review(host, mode)) {
        Ok(review) => consequences(review, mode)?.iter().for_each(say),
        Err(error) => say(format!("WARNING: it is not known who gains or loses access: {error:#}")),
    }
    if set(host, &before, "unlisted_clients", Some(mode.name()), format!("apply `{}` to new connections", mode.name()))?
    {
        say("Check with `patronictl doctor` whom the proxy refuses. Then run the same command on the other members.");
    }
    Ok(())
}

/// Uses the agent's copy of the dynamic configuration, so it needs neither the agent nor the DCS.
fn review(host: &Host<'_>, mode: Unlisted) -> Result<Review> {
    let (mut config, _) = Config::load(Some(&host.options.config), [], crate::dcs::STORES)?;
    crate::postgres::data_dir::config_cache::restore(&mut config)?;
    let hosts = host.state.membership.servers().map(|(_, server)| server.address.clone()).collect();
    block_on(async { crate::clients::review_unlisted(config.settings(), &hosts, mode).await.map_err(Error::msg) })
}

/// The lines for the operator. Fails if clients would lose their encryption, which none of them would notice.
fn consequences(review: Review, mode: Unlisted) -> Result<Vec<String>> {
    let line =
        |gap: &Gap| format!("with `{}`, {}. {}", mode.name(), gap.text, gap.advice.as_deref().unwrap_or_default());
    let unencrypted: Vec<_> =
        review.gaps.iter().filter(|gap| gap.danger == Some(Danger::Unencrypted)).map(line).collect();
    if !unencrypted.is_empty() {
        bail!(
            "{}\nNothing was changed. Change pg_hba with `patronictl edit-config`, and run this command again",
            unencrypted.join("\n")
        );
    }
    Ok(review.effects.into_iter().chain(review.gaps.iter().map(|gap| format!("WARNING: {}", line(gap)))).collect())
}

fn read(host: &Host<'_>) -> Result<String> {
    host.require_member()?;
    host.data_dir().context("a witness has no proxy; run this command on the other members")?;
    membership::read(&host.options.config).map_err(Error::from)
}

/// Returns whether the change was confirmed.
fn set(host: &Host<'_>, before: &str, key: &str, value: Option<&str>, effect: String) -> Result<bool> {
    let file = &host.options.config;
    let step = format!("change proxy.{key} in {}", file.display());
    let content = edited(before, key, value).with_context(|| format!("{step} by hand, and reload the agent"))?;
    if !host.options.confirm(&[format!("{step}, and reload the agent"), effect])? {
        return Ok(false);
    }
    save_config(file, &content).with_context(|| format!("cannot write {}", file.display()))?;
    match &host.service {
        Service::Installed(_) => host.service.control("reload")?,
        _ => say(format!("Reload the agent:\n  patronictl reload {} {} --force", host.state.scope, host.state.name)),
    }
    Ok(true)
}

/// Edits the text, to keep the operator's comments. `None` if the result would not have the intended meaning.
fn edited(content: &str, key: &str, value: Option<&str>) -> Option<String> {
    let mut wanted = yaml::load(content, "").ok()?;
    let section = wanted.get_mut("proxy")?.as_object_mut()?;
    section.shift_remove(key);
    section.extend(value.map(|value| (key.to_owned(), json!(value))));
    let mut result = String::new();
    for line in content.lines().filter(|line| !line.trim_start().starts_with(key)) {
        result += &format!("{line}\n");
        let indent = line.split_once("primary_listen:").map(|(indent, _)| indent).filter(|it| it.trim().is_empty());
        if let (Some(indent), Some(value)) = (indent, value) {
            result += &format!("{indent}{key}: '{value}'\n");
        }
    }
    (yaml::load(&result, "") == Ok(wanted)).then_some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_is_edited() {
        let edited = |content: &str, value| edited(content, "session_listen", value);
        let plain = "# mine\nproxy:\n    primary_listen: a:1\nscope: a\n";
        let with = edited(plain, Some("[::1]:2")).unwrap();
        assert_eq!([edited(&with, Some("[::1]:2")).unwrap(), edited(&with, None).unwrap()], [&with, plain]);
        assert_eq!(edited("proxy: {primary_listen: 'a:1'}", Some("a:2")), None);
    }
}
