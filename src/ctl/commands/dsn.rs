//! `patronictl dsn`.

use crate::client_config::targets::scrape_config;
use crate::client_config::{Application, Driver, Haproxy, Target, Via};
use crate::cluster::host_and_port;
use crate::ctl::CtlError;
use crate::ctl::context::Context;
use crate::ctl::report_args::Dsn;
use crate::ctl::select::{self, RoleChoice};
use serde_json::json;
use std::net::ToSocketAddrs;

const ONE_SERVER: &str = "WARNING: this string names one PostgreSQL server, and does not follow a switchover or a \
    failover. Replace its host and port with those of your proxy.";
const UNKNOWN_PROXY: &str = "WARNING: this string bypasses the configured proxy, whose ports are not in the DCS. Replace \
    the ports with that of proxy.primary_listen or proxy.replica_listen, or pass --direct.";

/// Prints host and port of a member.
pub async fn run(context: &mut Context<'_>, args: &Dsn) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    context.console.set_format(args.format);
    if args.prometheus {
        let ca_file = args.ca_file.as_deref().unwrap_or("/etc/prometheus/patroni-ca.crt");
        let config = scrape_config(&context.load(&name).await?, ca_file);
        context.console.report(&config, &json!({"config": config}));
        return Ok(());
    }
    if args.haproxy {
        return haproxy(context, args, &name).await;
    }
    if args.uri || args.direct || args.sessions || args.driver.is_some() || args.timeout.is_some() {
        return uri(context, args, &name).await;
    }
    let clusters = context.load_all(&name).await?;
    let member = select::any(&clusters, args.role, args.member.as_deref())?;
    let place = member.and_then(|m| m.data.conn_url.as_deref()).map(host_and_port);
    let Some((Some(host), Some(port))) = place else {
        return Err(CtlError::message("Can not find a suitable member"));
    };
    let mut line = format!("host={host} port={port}");
    for (keyword, value) in [("dbname", &args.dbname), ("user", &args.username)] {
        if let Some(value) = value {
            line += &format!(" {keyword}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"));
        }
    }
    let result = json!({"dsn": line, "member": member.map(|it| &it.name), "host": host, "port": port});
    context.console.report(&format!("{line}\n"), &result);
    Ok(())
}

async fn haproxy(context: &mut Context<'_>, args: &Dsn, name: &str) -> Result<(), CtlError> {
    let target = match args.role {
        None | Some(RoleChoice::Leader | RoleChoice::Primary) => Target::Primary,
        Some(RoleChoice::Replica | RoleChoice::Standby) => Target::Standby,
        Some(RoleChoice::StandbyLeader | RoleChoice::Any) => {
            return Err(CtlError::Usage("--haproxy has ports only for the roles primary and replica".to_owned()));
        }
    };
    let (database, user) = (args.dbname.as_deref(), args.username.as_deref());
    let driver = args.driver.unwrap_or(Driver::Libpq);
    let haproxy = Haproxy {
        application: Application { target, driver, via: Via::Direct, database, user },
        port: args.listen_port.unwrap_or(5000),
        ca_file: args.ca_file.as_deref().unwrap_or("/etc/haproxy/patroni-ca.crt"),
        cert_file: args.cert_file.as_deref(),
        server_name: args.server_name.as_deref(),
        // Debian resolves a host's own name to a loopback address.
        resolve: |host| (host, 0).to_socket_addrs().ok()?.map(|it| it.ip()).find(|ip| !ip.is_loopback()),
    };
    let config = haproxy.config(&context.load(name).await?).map_err(CtlError::message)?;
    context.console.report(&config.file, &json!({"dsn": config.connection_string, "config": config.file}));
    for line in config.notes.iter().chain([&config.connection_string]) {
        context.console.complain(line);
    }
    Ok(())
}

async fn uri(context: &mut Context<'_>, args: &Dsn, name: &str) -> Result<(), CtlError> {
    if args.member.is_some() && (args.role.is_some() || args.sessions) {
        return Err(CtlError::Usage("--member names one server; omit --role and --sessions".to_owned()));
    }
    let target = match args.role {
        None if args.sessions => Target::Sessions,
        None | Some(RoleChoice::Leader | RoleChoice::Primary) => Target::Primary,
        Some(RoleChoice::Replica | RoleChoice::Standby | RoleChoice::StandbyLeader) => Target::Standby,
        Some(RoleChoice::Any) => Target::Any,
    };
    let driver = args.driver.unwrap_or(Driver::Libpq);
    if args.direct && args.member.is_none() && driver == Driver::NodePg {
        return Err(CtlError::Usage("node-pg takes one host, so it needs the proxy; omit --direct".to_owned()));
    }
    if args.timeout.is_some() && !driver.uses_libpq() {
        return Err(CtlError::Usage(
            "this driver takes no keepalive settings from the string; omit --timeout".to_owned(),
        ));
    }
    let via = if args.direct || args.member.is_some() { Via::Direct } else { Via::Proxy };
    let (database, user) = (args.dbname.as_deref(), args.username.as_deref());
    let cluster = context.load(name).await?;
    let application = Application { target, driver, via, database, user };
    let uri = match &args.member {
        Some(member) => application.string_for_member(&cluster, member, args.timeout),
        None => application.string_with_timeout(&cluster, args.timeout),
    };
    let missing = match target {
        Target::Sessions => {
            "No session port is known. In a cluster from `patroni init`, run `patroni set-session-port`"
        }
        _ => "Can not find a suitable member",
    };
    let uri = uri.ok_or_else(|| CtlError::message(missing))?;
    context.console.report(&format!("{uri}\n"), &json!({"dsn": uri}));
    if let Some(note) = driver.note() {
        context.console.complain(note);
    }
    // Only a cluster from `patroni init` records the ports of its proxies.
    if cluster.enrolled().is_none() && via == Via::Proxy && target != Target::Any {
        if driver == Driver::NodePg {
            context.console.complain(ONE_SERVER);
        } else if context.has_proxy() {
            context.console.complain(UNKNOWN_PROXY);
        }
    }
    Ok(())
}
