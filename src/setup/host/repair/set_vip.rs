//! `patroni set-vip`.

use super::address::save_config;
use super::host::Host;
use crate::cluster::Cluster;
use crate::cluster::membership::Membership;
use crate::config::yaml;
use crate::membership::{self, token};
use crate::setup::host::service::Service;
use crate::setup::host::template::VIP_COMMENT;
use crate::setup::host::wait::{Observer, TIME_LIMIT};
use crate::setup::host::{block_on, say, vip};
use anyhow::{Context as _, Error, Result, bail};
use serde_json::json;
use std::net::IpAddr;

pub(super) fn run(host: &Host<'_>, address: Option<IpAddr>) -> Result<()> {
    host.require_member()?;
    host.data_dir().context("a witness has no proxy; run this command on the other members")?;
    let file = &host.options.config;
    let content = edited(&membership::read(file)?, address)
        .with_context(|| format!("remove the section vip from {}, and run this command again", file.display()))?;
    let mut steps = vec![format!("change the section vip in {}, and reload the agent", file.display())];
    if let Some(address) = address {
        check(host, address)?;
        steps.extend(host.state.own_files.is_none().then(|| format!("add {address} to the servers' certificates")));
        steps.push(vip::STEP.to_owned());
    }
    let old = vip::configured(&host.machine).filter(|old| Some(*old) != address);
    steps.extend(old.map(|old| format!("give up {old}, which ends the sessions that use it on this host")));
    if !host.options.confirm(&steps)? {
        return Ok(());
    }
    publish(host, address)?;
    if old.is_some() || address.is_none() {
        vip::stop(&host.service)?;
    }
    save_config(file, &content).with_context(|| format!("cannot write {}", file.display()))?;
    match &host.service {
        Service::Installed(_) => host.service.control("reload")?,
        _ => say(format!("Reload the agent:\n  patronictl reload {} {} --force", host.state.scope, host.state.name)),
    }
    vip::start(&host.machine, &host.service)?;
    say("Run the same command on the other members. Then give clients the new `patronictl dsn --uri`.");
    Ok(())
}

/// The address must be free, or belong to this cluster already.
fn check(host: &Host<'_>, address: IpAddr) -> Result<()> {
    let mut members = host.state.membership.members.iter();
    if let Some((name, _)) = members.find(|(_, member)| member.address.parse() == Ok(address)) {
        bail!("{address} is the address of {name}; choose a free one");
    }
    let user = vip::check(address, host.state.own_files.as_ref())?;
    block_on(async {
        let observer = Observer::new(&host.options.config)?;
        let cluster = observer.dcs.load_now(TIME_LIMIT).await?;
        cluster.member(&host.state.name).context("the agent is not running; start it first")?;
        match user {
            Some(mac) if !is_held(&observer, &cluster, address).await => Err(vip::in_use(address, &mac)),
            _ => Ok(()),
        }
    })
}

async fn is_held(observer: &Observer, cluster: &Cluster, address: IpAddr) -> bool {
    let urls = cluster.members.iter().filter_map(|member| member.data.api_url.as_deref()?.strip_suffix("patroni"));
    let ask = urls.map(|url| async move { observer.member_status(&format!("{url}doctor")).await });
    let mut checkups = futures_util::future::join_all(ask).await.into_iter().flatten();
    checkups.any(|checkup| checkup["vip"]["address"] == json!(address) && checkup["vip"]["held"] == true)
}

/// Returns when the running servers have certificates for the address.
fn publish(host: &Host<'_>, address: Option<IpAddr>) -> Result<()> {
    let enter = |membership: &mut Membership| {
        if membership.vip != address {
            *membership = Membership { vip: address, ..membership.next_version() };
            let name = address.map(|it| it.to_string()).filter(|name| !membership.alt_names.contains(name));
            membership.alt_names.extend(name);
        }
        Ok(())
    };
    block_on(async {
        token::change(Observer::new(&host.options.config)?.dcs.as_ref(), TIME_LIMIT, enter).await.map_err(Error::msg)
    })?;
    address.map_or(Ok(()), |_| host.until_ready().map(drop))
}

/// Edits the text, to keep the operator's comments. `None` if the result would not have the intended meaning.
fn edited(content: &str, address: Option<IpAddr>) -> Option<String> {
    let mut wanted = yaml::load(content, "").ok()?;
    let mut section = wanted.as_object_mut()?.shift_remove("vip").filter(|it| it.is_object()).unwrap_or(json!({}));
    let (comment, mut is_inside) = (format!("# {VIP_COMMENT}"), false);
    let kept = content.split_inclusive('\n').filter(|line| {
        is_inside = line.starts_with("vip:") || is_inside && line.starts_with([' ', '\r', '\n']);
        !is_inside && line.trim_end() != comment
    });
    let mut result = kept.collect::<String>().trim_end().to_owned() + "\n";
    if let Some(address) = address {
        section["address"] = json!(address);
        result += &format!("\n{comment}\n{}", yaml::dump(&json!({"vip": section}), false));
        wanted["vip"] = section;
    }
    (yaml::load(&result, "") == Ok(wanted)).then_some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_section_is_edited() {
        let (plain, address) = ("# mine\nscope: a\n", "fd00::100".parse().ok());
        let with = edited(plain, address).unwrap();
        assert_eq!([edited(&with, address).unwrap(), edited(&with, None).unwrap()], [&with, plain]);
        let moved = edited("vip:\r\n  interface: eth1\r\n  address: 10.0.0.9\r\nscope: a", address).unwrap();
        assert_eq!(yaml::load(&moved, ""), Ok(json!({"scope": "a", "vip": {"interface": "eth1", "address": address}})));
        assert_eq!(edited("{scope: a, vip: {}}", None), None);
    }
}
