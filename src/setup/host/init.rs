//! `patroni init`.

use super::adopt::{self, Adopted};
use super::args::InitArguments;
use super::from_backup::{self, Source};
use super::machine::Machine;
use super::network::{self, Reserved};
use super::output::{Format, Invitation, Outcome};
use super::service::Service;
use super::sizing::{Capacity, merge};
use super::template::{ExternalDcs, Template};
use super::wait::{Observer, TIME_LIMIT};
use super::{
    activate, block_on, default_server, files, mounts, old_service, originals, pending, programs, repeat, say, vip,
};
use crate::client_config::{Target, client_uri};
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::cluster::defaults::{self, Protection, REGULAR_TTL, sizes_in};
use crate::cluster::membership::{Certificate, Enrolled, Membership};
use crate::config::backup::DISCARD;
use crate::config::hba::Unlisted;
use crate::config::{CtlConfig, environment, yaml};
use crate::dcs;
use crate::diagnosis::backups::BackupStatus;
use crate::ha::{WatchdogReport, short_leases};
use crate::membership::token::{self, DEFAULT_TTL, JoinToken};
use crate::membership::{self, MembershipError, OwnFiles, Secrets, Stage, State, authority_file, pki};
use crate::reports::connect_command;
use crate::types::digest::random_hex;
use anyhow::{Error, Result, anyhow, bail};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

/// Applications log in with a password over TLS, from any address.
const PG_HBA: [&str; 2] = ["local all all peer", "hostssl all all all scram-sha-256"];

pub fn run(args: &InitArguments) -> Result<Outcome> {
    let machine = Machine::new(&args.host)?;
    machine.require_user()?;
    let (completed, service) = (machine.completed()?, Service::plan(&machine)?);
    let is_new = completed.is_none();
    let state = match completed {
        Some(state) if state.scope == args.name => {
            let dcs = args.dcs_url.as_deref().map(|url| external_dcs(url, &args.dcs_option)).transpose()?;
            repeat::check_init(args, &machine, &state, dcs.map(|dcs| dcs.tree()))?;
            say(format!("This host is the member {} of {} already", state.name, state.scope));
            if args.backup.from_backup.is_some() {
                say("Nothing is restored, because --from-backup never replaces the data of a cluster. To refresh a \
                     copy, see \"Refresh a staging copy\" in the manual's page on backups.");
            }
            for name in args.alt_name.iter().filter(|name| !state.membership.alt_names.contains(name)) {
                if args.host.no_start {
                    bail!("--alt-name {name} is added by the running cluster; omit --no-start");
                }
                say(format!("{name} is to be added to the servers' certificates"));
            }
            Some(state)
        }
        Some(state) => {
            bail!("this host is a member of {}; for another cluster, use --config and --dir", state.scope);
        }
        None => create(args, &machine, &service)?,
    };
    let Some(state) = state.filter(|_| !args.host.dry_run) else { return Ok(Outcome::default()) };
    let changed = activate::run(&machine, &state, &service)? || is_new;
    let mut outcome = Outcome::new(&state, &machine.dir, changed);
    if args.host.no_start {
        say("Then get a token for the other hosts with `patronictl token create`.");
        return Ok(outcome);
    }
    outcome.changed |= args.alt_name.iter().any(|name| !state.membership.alt_names.contains(name));
    let invitation = block_on(async {
        tokio::select! {
            result = finish(&machine, &state, &service, args) => result,
            // A restore has replaced the default action of the signal.
            Ok(()) = tokio::signal::ctrl_c(), if args.backup.from_backup.is_some() => {
                Err(anyhow!("interrupted; the agent keeps running, and this command can be run again"))
            }
        }
    })?;
    outcome.invitation = Some(invitation);
    Ok(outcome)
}

/// Checks the host and writes its files. `None` after a dry run.
fn create(args: &InitArguments, machine: &Machine<'_>, service: &Service) -> Result<Option<State>> {
    let address = args.host.address.clone().map_or_else(network::own_address, Ok)?;
    let own = machine.own_files(&address)?;
    if let Some(address) = args.vip
        && let Some(mac) = vip::check(address, own.as_ref().map(|(files, ..)| files))?
    {
        return Err(vip::in_use(address, &mac));
    }
    let dcs = args.dcs_url.as_deref().map(|url| external_dcs(url, &args.dcs_option)).transpose()?;
    let ttl = ttl(args.ttl, dcs.as_ref().map_or("raft", |dcs| &dcs.name))?;
    if let Some(dcs) = &dcs
        && !read_cluster(machine, dcs, &args.name)?.is_empty()
    {
        bail!("the DCS has a cluster named {} already; choose another --name", args.name);
    }
    let adopted = args.adopt.then(|| adopt::examine(machine, &address, adopt::Role::Primary)).transpose()?;
    let source = Source::examine(&args.backup, machine)?;
    let reserved = Reserved::new(&args.host, &address, dcs.is_none())?.with_session_port(args.host.session_port)?;
    let ports = reserved.with_server(&args.host, adopted.as_ref().map(|server| server.port))?.release();
    let (postgresql, shared, mut bootstrap, data_dir) = match &adopted {
        Some(server) => (server.local.clone(), server.dynamic.clone(), json!({}), None),
        None => new_server(args, machine, &address, source.as_ref())?,
    };
    let (capacity, mut dynamic) = (Capacity::of_host(&postgresql), defaults::for_ttl(ttl));
    merge(&mut dynamic, &shared);
    if adopted.is_none() && source.is_none() {
        capacity.size(&mut dynamic);
        // It slows a subscription down, so one that already runs could fall behind for good.
        merge(&mut dynamic, &defaults::tree(&Protection::Subscriptions.settings(ttl)).into());
    }
    let lifted_wal_limit = capacity.limit_wal(&mut dynamic);
    adopted.iter().for_each(|server| old_service::warn(server, service));
    merge(&mut bootstrap, &json!({"dcs": dynamic}));
    let template = Template::new(machine, &args.name, &address, &ports, dcs.as_ref());
    let mut template = template
        .with_server(machine, &address, &ports, &postgresql)
        .with_unlisted_clients(args.host.unlisted_clients.unwrap_or(Unlisted::Strict))
        .with_vip(args.vip)
        .with_bootstrap(&bootstrap);
    if args.host.dry_run {
        let new = data_dir.iter().map(|dir| format!("create a database in {}", dir.display()));
        let steps = new.chain(adopted.iter().flat_map(Adopted::steps)).chain(default_server::step(machine, &ports));
        let steps: Vec<String> = steps
            .chain(mounts::step(service))
            .chain(service.steps())
            .chain(args.vip.map(|_| vip::STEP.to_owned()))
            .collect();
        files::preview(machine, &template, &steps);
        return Ok(None);
    }
    let _lock = files::lock(machine)?;
    let entry =
        Enrolled { address, names: machine.host_names(), ports, site: args.host.site.clone(), ..Enrolled::default() };
    let mut state = first_state(args, machine, entry, own.map(|(files, certificate, _)| (files, certificate)))?;
    state.membership.lifted_wal_limit = lifted_wal_limit;
    files::save_state(machine, &state)?;
    data_dir.map_or(Ok(()), |dir| files::make_dir(machine, &dir))?;
    if let Some(server) = &adopted {
        originals::save(machine, server)?;
        template.set_config_dir(server.prepare(machine)?);
    }
    if let Some(source) = &source {
        let mut dynamic = source.restore(machine, &state, &postgresql, &dynamic)?;
        let mut lowered = json!({});
        capacity.fit(&mut lowered, &dynamic.as_object().map(sizes_in).unwrap_or_default(), "the new cluster");
        merge(&mut dynamic, &json!({"postgresql": lowered}));
        // The timing of the backup suited another DCS and other hosts.
        merge(&mut dynamic, &Value::from_iter(defaults::timing(ttl)));
        template.set_bootstrap(json!({"dcs": dynamic}));
    }
    files::save_config(machine, &template)?;
    Ok(Some(state))
}

/// The section `postgresql`, the dynamic keys, the section `bootstrap` and the data directory of a server to be created.
fn new_server(
    args: &InitArguments,
    machine: &Machine<'_>,
    address: &str,
    source: Option<&Source>,
) -> Result<(Value, Value, Value, Option<std::path::PathBuf>)> {
    programs::check_locale(&args.locale, "give --locale one of those in `locale -a`")?;
    let (found, data_dir) = (programs::find(machine, source.map(|it| it.major))?, machine.empty_data_dir(&args.name)?);
    say(format!("PostgreSQL {} in {}; address {address}", found.major, found.bin_dir.display()));
    let parameters = json!({"password_encryption": "scram-sha-256", "archive_mode": "on", "archive_command": DISCARD});
    let shared = json!({"postgresql": {"pg_hba": PG_HBA, "parameters": parameters}});
    let initdb = json!(["data-checksums", {"encoding": "UTF8"}, {"locale": args.locale}]);
    let local = json!({"data_dir": data_dir, "bin_dir": found.bin_dir});
    Ok((local, shared, json!({"initdb": initdb}), Some(data_dir)))
}

/// The lease for `--ttl` on this type of DCS.
fn ttl(ttl: Option<u32>, store: &str) -> Result<u32> {
    match (ttl, short_leases::own_obstacle(store, &WatchdogReport::default())) {
        (Some(ttl), Some(reason)) if ttl < REGULAR_TTL => {
            Err(anyhow!("--ttl {ttl} needs short leases, and {reason:#}; choose {REGULAR_TTL} or more"))
        }
        (Some(ttl), _) => Ok(ttl),
        (None, _) => Ok(defaults::ttl_on(store)),
    }
}

fn explain_connection(cluster: &Cluster, ca_file: &Path) {
    let ca_file = ca_file.display();
    say(format!("When all hosts have joined, copy {ca_file} to each host of the application, and run there:"));
    say(format!("  sudo {} --install", connect_command(cluster).unwrap_or_default()));
    say("It prints the connection string, and finds the other members by itself.");
    if cluster.enrolled().is_some_and(|membership| membership.vip.is_some()) {
        say("Without it, clients connect to the virtual IP address:");
        say(format!("  {}", client_uri(cluster, Target::Primary).unwrap_or_default()));
    }
}

fn first_state(
    args: &InitArguments,
    machine: &Machine<'_>,
    mut entry: Enrolled,
    own: Option<(OwnFiles, Certificate)>,
) -> Result<State, MembershipError> {
    let (now, superuser_password) = (Clock::system().wall(), (!args.adopt).then(Secrets::password).transpose()?);
    let mut secrets = Secrets { superuser_password, api_password: Some(Secrets::password()?), ..Secrets::default() };
    let superuser = machine.user.clone();
    let alt_names = args.alt_name.iter().cloned().chain(args.vip.map(|address| address.to_string())).collect();
    let mut membership = Membership {
        id: random_hex::<8>()?,
        version: 1,
        superuser,
        adopted: args.adopt,
        alt_names,
        vip: args.vip,
        ..Membership::default()
    };
    let (own_files, key) = match own {
        Some((files, certificate)) => {
            entry.certificate = certificate;
            secrets.raft_password = entry.ports.raft.map(|_| Secrets::password()).transpose()?;
            (Some(files), None)
        }
        None => {
            let ((authority, authority_key), key) = (pki::new_authority(&args.name, None, now)?, pki::new_key()?);
            let (signer, names) = (pki::Signer::new(&authority, [&authority_key])?, membership.names_for(&entry));
            entry.certificate = signer.issue(&machine.name, &pki::public_key(&key)?, names, now)?;
            (membership.authority, secrets.authority_key) = (Some(authority), Some(authority_key));
            (None, Some(key))
        }
    };
    membership.members.insert(machine.name.clone(), entry);
    let (scope, name) = (args.name.clone(), machine.name.clone());
    Ok(State { scope, name, stage: Stage::Prepared, own_files, key, secrets, next: None, membership })
}

fn dcs_config(tree: &Value, url: Option<&str>) -> Result<CtlConfig> {
    let variables = [(environment::CONFIGURATION.to_owned(), yaml::dump(tree, false))];
    CtlConfig::load(None, variables, url, dcs::STORES).map_err(Error::from)
}

fn external_dcs(url: &str, options: &[(String, String)]) -> Result<ExternalDcs> {
    if crate::types::address::UrlParts::of(url).is_some_and(|parts| parts.login.is_some()) {
        bail!("give the DCS's login as --dcs-option username=NAME --dcs-option password=SECRET");
    }
    let config = dcs_config(&json!({}), Some(url))?;
    let store = config.store?;
    if store.name() == "raft" {
        bail!("the embedded store is the default; omit --dcs-url");
    }
    let mut section = store.as_written();
    for (key, value) in options {
        // A misspelt `cacert` or `password` would leave the connection unprotected.
        if crate::config::keys::find(&format!("{}.{key}", store.name())).is_none() {
            bail!("--dcs-option: {key} is not a key of the section {}; see the manual", store.name());
        }
        section.insert(key.clone(), json!(value));
    }
    Ok(ExternalDcs { namespace: config.namespace, name: store.name().to_owned(), section })
}

/// Reads a cluster with the agent's rights.
pub(super) fn read_cluster(machine: &Machine<'_>, dcs: &ExternalDcs, scope: &str) -> Result<Arc<Cluster>> {
    let read = async {
        let store = dcs_config(&dcs.tree(), None)?.store?;
        let client = dcs::connect_for_ctl(&store, &dcs.namespace, scope, None, Clock::system())?;
        client.load_now(TIME_LIMIT).await.map_err(Error::from)
    };
    let failed = |error| anyhow!("the DCS cannot be read from this host: {error:#}; check its address and credentials");
    machine.as_user(|| block_on(read)).map_err(failed)
}

async fn finish(machine: &Machine<'_>, state: &State, service: &Service, args: &InitArguments) -> Result<Invitation> {
    let observer = Observer::new(&machine.args.config)?;
    let cluster = observer.until_ready(&state.name, service.log()).await?;
    for name in args.alt_name.iter().filter(|name| !state.membership.alt_names.contains(name)) {
        let add = |membership: &mut Membership| {
            if !membership.alt_names.contains(name) {
                *membership = membership.next_version();
                membership.alt_names.push(name.clone());
            }
            Ok(())
        };
        token::change(observer.dcs.as_ref(), TIME_LIMIT, add).await.map_err(Error::msg)?;
        observer.until_ready(&state.name, service.log()).await?;
    }
    let (ca_file, now) = (authority_file(state, &machine.dir), Clock::system().wall());
    let token = membership::read(&ca_file).and_then(|authorities| JoinToken::new(&authorities))?;
    let enter = |membership: &mut Membership| token.enter(membership, DEFAULT_TTL, "patroni init", now);
    token::change(observer.dcs.as_ref(), TIME_LIMIT, enter).await.map_err(Error::msg)?;
    let (scope, peer) = (&state.scope, state.entry()?.join_address());
    say(format!("\nThe cluster {scope} is running."));
    pending::report(machine, &cluster, state);
    let own = if state.own_files.is_some() { " --cert-file FILE --key-file FILE --ca-file FILE" } else { "" };
    let token = token.reveal();
    // Scripts log the progress messages.
    if args.host.format == Format::Pretty {
        say(format!("Within an hour, run this on each further host:\n  sudo patroni join {peer}{own}"));
        say(format!("Enter this token when it asks:\n  {token}"));
        if args.adopt {
            say("On a host with a running standby of this server, add --adopt to keep its data.");
        }
    }
    explain_connection(&cluster, &ca_file);
    explain_access(machine, state)?;
    if !BackupStatus::of(&cluster, now).enabled {
        say(from_backup::hint(&args.backup, scope));
    }
    if args.backup.from_backup.is_some() {
        from_backup::report_findings(&machine.args.config).await;
    }
    Ok(Invitation { peer, token })
}

fn explain_access(machine: &Machine<'_>, state: &State) -> Result<()> {
    let entry = state.entry()?;
    let at = |port: Option<u16>| crate::types::address::join(&entry.address, port.unwrap_or_default());
    if state.membership.adopted {
        say(format!(
            "That URI leads through the proxy, so pg_hba needs rules for the members' addresses: add them with \
             `patronictl edit-config`.\nWith the present rules, applications keep connecting to {}.",
            at(entry.ports.postgres)
        ));
    }
    say(format!(
        "The web page is https://{}/ui. Log in as {}, with restapi.authentication.password from {}.",
        at(entry.ports.api),
        membership::API_USER,
        machine.dir.join(crate::config::membership::LAYER_FILE).display()
    ));
    Ok(())
}
