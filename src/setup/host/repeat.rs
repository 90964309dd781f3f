//! `init` and `join` on a host that is a member already. An option that asks for something else is refused.

use super::args::{DEFAULT_LOCALE, HostArguments, InitArguments, JoinArguments, PROXY_PORT, RAFT_PORT};
use super::machine::Machine;
use super::wait::{Observer, TIME_LIMIT};
use super::{block_on, vip};
use crate::cluster::membership::API_PORT;
use crate::config::CtlConfig;
use crate::membership::State;
use anyhow::{Error, Result, anyhow};
use serde_json::{Value, json};
use std::path::PathBuf;

const REJOIN: &str = "remove this member, and let the host leave and join";
const MOVE: &str = "use `patroni set-tls-files`";
const EDIT: &str = "edit the configuration file";

fn differs<T: PartialEq>(given: Option<T>, present: Option<T>) -> bool {
    given.is_some() && given != present
}

/// Takes each option with its remedy, and whether it differs.
fn refuse(state: &State, options: &[(&str, &str, bool)]) -> Result<()> {
    let changed = options.iter().filter(|(.., differs)| *differs);
    let lines: Vec<String> = changed.map(|(option, remedy, _)| format!("\n  {option}: {remedy}")).collect();
    if lines.is_empty() {
        return Ok(());
    }
    Err(anyhow!(
        "{} exists already with other options, and nothing was changed. To change{}",
        state.scope,
        lines.concat()
    ))
}

fn configuration(args: &HostArguments) -> Result<Value> {
    Ok(Value::Object(CtlConfig::load(Some(&args.config), [], None, crate::dcs::STORES)?.tree))
}

fn check_host(args: &HostArguments, is_witness: bool, state: &State) -> Result<()> {
    let (entry, config) = (state.entry()?, configuration(args)?);
    let (ports, own) = (entry.ports, state.own_files.as_ref());
    let path = |key: &str| config["postgresql"][key].as_str().map(PathBuf::from);
    let port = |given: u16, default: u16, present| given != default && Some(given) != present;
    let options = [
        ("--member", REJOIN, differs(args.member.as_ref(), Some(&state.name))),
        ("--witness", REJOIN, is_witness && !entry.is_witness()),
        ("--site", EDIT, differs(args.site.as_deref(), config["site"].as_str())),
        ("--address", "use `patroni set-address`", differs(args.address.as_ref(), Some(&entry.address))),
        ("--port", EDIT, differs(args.port, ports.postgres)),
        ("--api-port", EDIT, port(args.api_port, API_PORT, ports.api)),
        ("--raft-port", REJOIN, ports.raft.is_some() && port(args.raft_port, RAFT_PORT, ports.raft)),
        ("--proxy-port", EDIT, port(args.proxy_port, PROXY_PORT, ports.proxy_primary)),
        ("--session-port", "use `patroni set-session-port`", differs(args.session_port, ports.proxy_session)),
        (
            "--unlisted-clients",
            "use `patroni set-unlisted-clients`",
            differs(
                args.unlisted_clients.map(|it| it.name()),
                config["proxy"]["unlisted_clients"].as_str().or(Some("auto")),
            ),
        ),
        ("--bin-dir", EDIT, differs(args.bin_dir.clone(), path("bin_dir"))),
        ("--data-dir", REJOIN, differs(args.data_dir.clone(), path("data_dir"))),
        ("--cert-file", MOVE, differs(args.cert_file.as_ref(), own.map(|own| &own.cert))),
        ("--key-file", MOVE, differs(args.key_file.as_ref(), own.map(|own| &own.key))),
        ("--ca-file", MOVE, differs(args.ca_file.as_ref(), own.map(|own| &own.ca))),
    ];
    refuse(state, &options)
}

pub fn check_join(args: &JoinArguments, state: &State) -> Result<()> {
    check_host(&args.host, args.witness, state)?;
    let present = &state.entry()?.purpose;
    refuse(state, &[("--role, --delay", "use `patronictl member set`", present.with(&args.purpose()) != *present)])
}

/// `dcs` is the configuration that `--dcs-url` asks for.
pub fn check_init(args: &InitArguments, machine: &Machine<'_>, state: &State, dcs: Option<Value>) -> Result<()> {
    const RECREATE: &str = "create a new cluster";
    check_host(&args.host, false, state)?;
    let config = configuration(&args.host)?;
    let initdb = config["bootstrap"]["initdb"].as_array();
    let other_locale =
        args.locale != DEFAULT_LOCALE && initdb.is_some_and(|it| !it.contains(&json!({"locale": args.locale})));
    let other_ttl =
        args.ttl.is_some_and(|ttl| config["bootstrap"]["dcs"]["ttl"] != ttl && current_ttl(&args.host) != ttl);
    let options = [
        ("--vip", "use `patroni set-vip`", differs(args.vip, vip::configured(machine))),
        ("--ttl", "use `patronictl edit-config`", other_ttl),
        ("--locale", "give CREATE DATABASE the locale", other_locale),
        ("--alt-name", "add the name to your own certificates", !args.alt_name.is_empty() && state.own_files.is_some()),
        ("--adopt", RECREATE, args.adopt && !state.membership.adopted),
        ("--from-backup", "use `patronictl restore`", args.backup.from_backup.is_some() && initdb.is_some()),
        ("--dcs-url, --dcs-option", EDIT, dcs.is_some_and(|dcs| !includes(&config, &dcs))),
    ];
    refuse(state, &options)
}

/// Null if the DCS cannot be read.
fn current_ttl(args: &HostArguments) -> Value {
    let cluster = block_on(async { Observer::new(&args.config)?.dcs.load_now(TIME_LIMIT).await.map_err(Error::from) });
    cluster.ok().and_then(|cluster| cluster.config.as_ref()?.data.get("ttl").cloned()).unwrap_or_default()
}

fn includes(tree: &Value, part: &Value) -> bool {
    match part {
        Value::Object(part) => part.iter().all(|(key, value)| includes(&tree[key], value)),
        _ => tree == part,
    }
}
