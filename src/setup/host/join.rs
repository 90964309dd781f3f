//! `patroni join`.

use super::args::JoinArguments;
use super::machine::{Machine, PENDING_KEY};
use super::network::{self, Reserved};
use super::output::Outcome;
use super::service::{self, Service};
use super::sizing::Capacity;
use super::standby::Standby;
use super::template::{ExternalDcs, Template};
use super::wait::{Observer, checkup, until_joinable};
use super::{activate, block_on, default_server, files, init, mounts, old_service, originals, pending, programs};
use super::{repeat, say, stream, vip, wal_limit};
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::cluster::membership::{API_PORT, WAL_LIMIT};
use crate::cluster::purpose::{MemberRole, Purpose};
use crate::diagnosis::doctor::takeover_warnings;
use crate::membership::join::{self, Applicant, Description, Request, Step, Welcome};
use crate::membership::token::JoinToken;
use crate::membership::{self, Stage, State, authority_file, pki};
use crate::net::{ClientTls, HttpClient, HttpError, HttpOptions, HttpRequest, Verify};
use crate::types::address::{self, split_host_port};
use anyhow::{Context as _, Error, Result, anyhow, bail};
use futures_util::FutureExt as _;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub fn run(args: &JoinArguments) -> Result<Outcome> {
    Purpose::default().with(&args.purpose()).check().map_err(Error::msg)?;
    let token = read_token(args.token.as_deref())?;
    let mut machine = Machine::new(&args.host)?;
    let (completed, service) = (machine.completed()?, Service::plan(&machine)?);
    let is_new = completed.is_none();
    let state = match completed {
        Some(state) => {
            let own = membership::read(&authority_file(&state, &machine.dir)).and_then(|file| pki::fingerprint(&file));
            if state.own_files.is_none() && own? != token.fingerprint {
                bail!(
                    "this host is a member of {}, and the token is for another cluster; see `patroni leave --help`",
                    state.scope
                );
            }
            if super::repair::is_revoked(&args.host.config)? {
                bail!("this host was removed from {}; run `patroni leave` first", state.scope);
            }
            repeat::check_join(args, &state)?;
            say(format!("This host is the member {} of {} already", state.name, state.scope));
            Some(state)
        }
        None => enroll(args, &mut machine, &Peer::verify(&args.peer, token, args.wait)?, &service)?,
    };
    let Some(state) = state.filter(|_| !args.host.dry_run) else { return Ok(Outcome::default()) };
    stream::forget_old_slot(&machine)?;
    let changed = activate::run(&machine, &state, &service)? || is_new;
    let mut outcome = Outcome::new(&state, &machine.dir, changed);
    if args.host.no_start {
        return Ok(outcome);
    }
    let cluster = block_on(async { Observer::new(&args.host.config)?.until_ready(&state.name, service.log()).await })?;
    // Only the copy shows the tablespaces.
    outcome.changed |= mounts::require(&machine, &service)?;
    let role = match cluster.member(&state.name) {
        Some(_) if cluster.is_reporting(&state.name) => "reporting member",
        Some(_) => "member",
        None => "witness",
    };
    say(format!("{} is now a {role} of {}.", state.name, state.scope));
    if role == "member" {
        say(format!("{} lack it until they are printed again.", crate::client_config::FIXED_LISTS));
    }
    if args.adopt {
        block_on(wal_limit::restore(&args.host.config).map(Ok))?;
        pending::report(&machine, &cluster, &state);
    }
    if role == "witness" && !cluster.needs_standby() {
        say(
            "A witness has no data. With two members and a witness, the primary commits alone while its standby is down, \
             and the loss of its host loses those commits. A third member prevents that.",
        );
    }
    let voters = block_on(async { Ok(Observer::new(&args.host.config)?.voters().await) })?;
    cluster.enrolled().and_then(|membership| membership.witness_advice(voters)).into_iter().for_each(say);
    block_on(warn_of_host(args, &state, &cluster))?;
    Ok(outcome)
}

/// Only a running copy shows which other libraries, collations and secrets this host lacks.
async fn warn_of_host(args: &JoinArguments, state: &State, cluster: &Cluster) -> Result<()> {
    let entry = state.entry()?;
    let Some(port) = entry.ports.api else { return Ok(()) };
    let http = &Observer::new(&args.host.config)?.http;
    let of_leader = async {
        let leader = cluster.enrolled()?.members.get(cluster.leader_name()?.as_str())?;
        checkup(http, &leader.address, leader.ports.api?).await?.host
    };
    let (own, leader) = tokio::join!(checkup(http, &entry.address, port), of_leader);
    match own.and_then(|it| it.host) {
        Some(host) => takeover_warnings(&state.name, &host, leader.as_ref()).into_iter().for_each(say),
        None => say("Its locales and libraries could not be checked; run `patronictl doctor`."),
    }
    Ok(())
}

fn read_token(given: Option<&str>) -> Result<JoinToken> {
    let text = match given.filter(|given| *given != "-") {
        Some(given) => Ok(given.to_owned()),
        None if std::io::stdin().is_terminal() => crate::setup::password::ask("Token: "),
        None => std::io::read_to_string(std::io::stdin().take(1024)),
    };
    let text = text.context("cannot read the token")?;
    if text.trim().is_empty() {
        bail!("no token was given; enter it in a terminal, or write it to standard input");
    }
    JoinToken::parse(&text).context(
        "the token is incomplete or mistyped; copy all 74 characters, or get a new one with `patronictl token create`",
    )
}

/// A member whose certificate comes from the CA in the token.
struct Peer {
    host: String,
    port: u16,
    url: String,
    client: HttpClient,
    token: JoinToken,
}

impl Peer {
    /// Fetches the CA file without sending anything, and compares it with the token.
    fn verify(given: &str, token: JoinToken, wait: Option<u32>) -> Result<Self> {
        let place = split_host_port(given, API_PORT).filter(|(host, _)| join::is_host(host));
        let (host, port) = place.with_context(|| format!("'{given}' is not HOST or HOST:PORT"))?;
        let url = format!("https://{}/join", address::join(&host, port));
        let tls = ClientTls { verify: Verify::None, ..ClientTls::default() };
        let client = HttpClient::new(HttpOptions { tls, basic_auth: None });
        if let Some(seconds) = wait {
            block_on(until_joinable(&client, &address::join(&host, port), seconds))?;
        }
        let request = HttpRequest { method: Method::GET, url: &url, body: None, timeout: CONNECT_TIMEOUT };
        let foreign = || format!("{given} is not a member of a cluster that `patroni init` created");
        let response = block_on(async {
            client.send(request).await.map_err(|error| match error {
                HttpError::Handshake { .. } => anyhow!("{}, or {port} is not the port of its REST API", foreign()),
                error => {
                    anyhow!("{error:#}; check that the agent runs there, and that the firewall admits port {port}")
                }
            })
        })?;
        let authorities = response.json().and_then(|body| Some(body.get("authorities")?.as_str()?.to_owned()));
        let authorities = authorities.with_context(foreign)?;
        if !pki::fingerprint(&authorities).is_ok_and(|fingerprint| fingerprint == token.fingerprint) {
            bail!(
                "the CA of {given} is not the one in the token, so the token was not sent; check the address, or get a \
                 new token there with `patronictl token create`"
            );
        }
        let mut connector = crate::net::tls_client::builder()?;
        connector.set_cert_store(pki::trust(&authorities)?.build());
        Ok(Self { host, port, url, client: HttpClient::with_connector(connector.build()), token })
    }

    /// Compares this host with what the member's databases need.
    fn check_host(&self, bin_dir: &Path) -> Result<()> {
        let server = block_on(async { Ok(checkup(&self.client, &self.host, self.port).await) })?.unwrap_or_default();
        // Only that member's own file may name the library, so this is no reason to refuse.
        let preloaded = server.settings.get("shared_preload_libraries").map_or("", String::as_str);
        for library in programs::missing_libraries(bin_dir, preloaded) {
            say(format!(
                "WARNING: the library {library} was not found on this host. PostgreSQL does not start while \
                 shared_preload_libraries names it, as it does on {}. Install its package now.",
                self.host
            ));
        }
        let remedy = "a database of the cluster needs it, so install it and run this command again";
        server.host.unwrap_or_default().locales.iter().try_for_each(|locale| programs::check_locale(locale, remedy))
    }

    fn ask<T: DeserializeOwned>(&self, step: Step) -> Result<T> {
        let body = serde_json::to_value(Request { token: self.token.reveal(), step })?;
        let request = HttpRequest { method: Method::POST, url: &self.url, body: Some(&body), timeout: REQUEST_TIMEOUT };
        let response = block_on(async {
            self.client.send(request).await.map_err(|error| match error {
                HttpError::Handshake { .. } => {
                    anyhow!(
                        "{error:#}; check this host's clock, and give the address that the member has in its cluster"
                    )
                }
                error => anyhow!("{error:#}; run this command again"),
            })
        })?;
        match response.status {
            200 => serde_json::from_slice(&response.body)
                .map_err(|_| anyhow!("{} runs another version of patroni", self.host)),
            _ => bail!(crate::cluster::operation::abridged(&response.text())),
        }
    }
}

/// The conditions that need no other host.
fn check_fit(args: &JoinArguments, machine: &Machine<'_>, cluster: &Description) -> Result<()> {
    match (cluster.own_certificates, args.host.cert_file.is_some()) {
        (true, false) => {
            bail!("this cluster uses your own certificates; add --cert-file, --key-file and --ca-file");
        }
        (false, true) => {
            bail!("this cluster issues its certificates; omit --cert-file, --key-file and --ca-file");
        }
        _ => {}
    }
    if args.role == Some(MemberRole::Reporting) && !cluster.knows_roles {
        bail!("{} runs an agent without roles; upgrade the agents on all hosts first", args.peer);
    }
    if !args.adopt && stream::has_begun(machine) {
        bail!(
            "`patroni join --adopt` was interrupted on this host; run it again. To get a new copy instead, stop and \
             disable the standby, run `patronictl member remove {}` on the primary, drop the standby's slots there, \
             and delete {} here",
            machine.name,
            machine.dir.display()
        );
    }
    match args.witness {
        true if cluster.dcs.is_some() => Err(anyhow!("this cluster has an external DCS, so it needs no witness")),
        true => Ok(()),
        false if machine.user != cluster.superuser => {
            Err(anyhow!("the agents of this cluster run as {0}; run this command as {0}", cluster.superuser))
        }
        false => Ok(()),
    }
}

/// Checks the host, enters it in the cluster and writes its files. `None` after a dry run.
fn enroll(args: &JoinArguments, machine: &mut Machine<'_>, peer: &Peer, service: &Service) -> Result<Option<State>> {
    let cluster: Description = peer.ask(Step::Describe)?;
    check_fit(args, machine, &cluster)?;
    let address = args.host.address.clone().map_or_else(|| network::address_towards(&peer.host, peer.port), Ok)?;
    say(format!("Joining {} as {} with the address {address}", cluster.scope, machine.name));
    let own = machine.own_files(&address)?;
    let standby = args.adopt.then(|| Standby::examine(machine, &address, &cluster, &peer.client)).transpose()?;
    let new = (!args.witness && !args.adopt).then(|| new_server(machine, &cluster)).transpose()?;
    let data_dir = new.as_ref().and_then(|it| it["data_dir"].as_str()).map(PathBuf::from);
    let mut postgresql = new.or_else(|| standby.as_ref().map(|it| it.adopted.local.clone()));
    postgresql.iter().try_for_each(|it| peer.check_host(Path::new(it["bin_dir"].as_str().unwrap_or_default())))?;
    let dcs =
        cluster.dcs.clone().map(|(name, section)| ExternalDcs { namespace: cluster.namespace.clone(), name, section });
    check_reach(machine, &cluster, dcs.as_ref(), args.witness)?;
    let session_port = args.host.session_port.or(cluster.session_port).filter(|_| !args.witness);
    let reserved = Reserved::new(&args.host, &address, dcs.is_none())?.with_session_port(session_port)?;
    let running = standby.as_ref().map(|it| it.adopted.port);
    let reserved = if args.witness { reserved } else { reserved.with_server(&args.host, running)? };
    // An interrupted run may have entered its key in the cluster already.
    let key_file = machine.dir.join(PENDING_KEY);
    let read_or_new =
        || if key_file.exists() { membership::read(&key_file) } else { pki::new_key() }.map_err(Error::from);
    let key = own.is_none().then(|| machine.as_user(read_or_new)).transpose()?;
    let public = match &own {
        Some((_, _, chain)) => chain.clone(),
        None => pki::public_key(key.as_deref().unwrap_or_default())?,
    };
    let (name, names, ports) = (machine.name.clone(), machine.host_names(), reserved.ports);
    let major = (!args.witness).then_some(cluster.major);
    let (site, time) = (machine.args.site.clone(), Clock::system().wall());
    let purpose = Purpose::default().with(&args.purpose());
    let host = Applicant { name, address: address.clone(), names, ports, site, purpose, major, time, key: public };
    peer.ask::<Value>(Step::Check { host: host.clone() })?;
    let mut template = Template::new(machine, &cluster.scope, &address, &reserved.release(), dcs.as_ref());
    if let Some(postgresql) = &mut postgresql {
        let mut sizes = cluster.sizes.clone();
        sizes.extend(cluster.wal_limit.map(|limit| (WAL_LIMIT.to_owned(), limit)));
        Capacity::of_host(postgresql).fit(postgresql, &sizes, "its configuration file");
        let vip = cluster.vip.filter(|address| may_hold(*address, own.as_ref().map(|(files, ..)| files)));
        let unlisted = args.host.unlisted_clients.unwrap_or(cluster.unlisted_clients);
        template =
            template.with_server(machine, &address, &ports, postgresql).with_vip(vip).with_unlisted_clients(unlisted);
        standby.iter().for_each(|standby| old_service::warn(&standby.adopted, service));
        standby.iter().try_for_each(|standby| standby.announce(args, postgresql))?;
    }
    if args.host.dry_run {
        let copy = data_dir.iter().map(|data_dir| format!("copy the database to {}", data_dir.display()));
        let steps =
            copy.chain(default_server::step(machine, &ports)).chain(mounts::step(service)).chain(service.steps());
        files::preview(machine, &template, &steps.collect::<Vec<_>>());
        return Ok(None);
    }
    service::create_user(machine)?;
    let _lock = files::lock(machine)?;
    data_dir.map_or(Ok(()), |data_dir| files::make_dir(machine, &data_dir))?;
    if let Some(key) = key.as_ref().filter(|_| !key_file.exists()) {
        machine.as_user(|| files::create(&key_file, key.as_bytes(), 0o600, None))?;
    }
    let Welcome { membership, secrets, webhook } =
        peer.ask(Step::Join { host: Applicant { time: Clock::system().wall(), ..host } })?;
    let (scope, name, own_files) = (cluster.scope, machine.name.clone(), own.map(|(files, ..)| files));
    let state = State { scope, name, stage: Stage::Prepared, own_files, key, secrets, next: None, membership };
    files::save_state(machine, &state)?;
    if let Some(standby) = &standby {
        originals::save(machine, &standby.adopted)?;
        stream::switch(machine, &state, &standby.adopted, &standby.leader)?;
        template.set_config_dir(standby.adopted.prepare(machine)?);
    }
    files::save_config(machine, &with_webhook(machine, template, webhook)?)?;
    // The state has the key now.
    machine.as_user(|| crate::postgres::files::remove(&key_file).map_err(Error::from))?;
    Ok(Some(state))
}

fn with_webhook(machine: &Machine<'_>, template: Template, webhook: Option<join::Webhook>) -> Result<Template> {
    let Some(join::Webhook { mut section, authorities }) = webhook else { return Ok(template) };
    if let (Some(authorities), Some(section)) = (authorities, section.as_object_mut()) {
        let file = machine.dir.join("webhook-ca.crt");
        machine.as_user(|| {
            crate::postgres::files::write_changed(&file, authorities.as_bytes(), 0o600).map_err(Error::from)
        })?;
        section.insert("cacert".to_owned(), json!(file));
    }
    say("This host posts to the same webhook as the member that has admitted it.");
    Ok(template.with_webhook(&section))
}

/// The section `postgresql` of a server that the agent copies.
fn new_server(machine: &Machine<'_>, cluster: &Description) -> Result<Value> {
    let found = programs::find(machine, Some(cluster.major))?;
    machine.require_user()?;
    let mut postgresql = json!({"data_dir": machine.empty_data_dir(&cluster.scope)?, "bin_dir": found.bin_dir});
    // The adopted server's postgresql.conf names its own directories. Its settings are in the dynamic configuration.
    if cluster.adopted {
        postgresql["custom_conf"] = json!("/dev/null");
    }
    Ok(postgresql)
}

/// A host in another subnet, such as that of a second site, is still a useful member.
fn may_hold(address: std::net::IpAddr, own_files: Option<&membership::OwnFiles>) -> bool {
    let warn = |reason: &Error| say(format!("WARNING: this host will not take the virtual IP address: {reason:#}"));
    vip::check(address, own_files).inspect_err(warn).is_ok()
}

/// Checks that this host reaches the running members and the DCS.
fn check_reach(
    machine: &Machine<'_>,
    cluster: &Description,
    dcs: Option<&ExternalDcs>,
    is_witness: bool,
) -> Result<()> {
    for (name, address, ports) in &cluster.members {
        let used = if is_witness {
            crate::cluster::membership::Ports { raft: ports.raft, ..Default::default() }
        } else {
            *ports
        };
        block_on(async { join::reach(address, &used).await.map_err(Error::msg) }).map_err(|reason| {
            anyhow!(
                "this host {reason:#}; open that port in the firewall, or restart {name} if `patronictl list` asks for it"
            )
        })?;
    }
    match dcs.map(|dcs| init::read_cluster(machine, dcs, &cluster.scope)).transpose()? {
        Some(read) if read.enrolled().is_none() => {
            Err(anyhow!("this host reaches another DCS at the cluster's addresses"))
        }
        _ => Ok(()),
    }
}
