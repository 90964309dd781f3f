//! `patronictl login`: the named logins of the REST API.

use crate::cluster::logins::{self, LoginRole, Logins};
use crate::cluster::{Cluster, Member};
use crate::ctl::ask::TIMEOUT;
use crate::ctl::context::{Context, store_error};
use crate::ctl::login_args::{Login, LoginAction};
use crate::ctl::output::{Format, Rows};
use crate::ctl::{CtlError, select};
use crate::dcs::DcsError;
use crate::net::member_http::command_options;
use crate::net::{HttpClient, HttpOptions, HttpRequest};
use crate::reports::audit::Report;
use crate::types::Wall;
use crate::types::address::api_endpoint;
use crate::types::quantity::parse_seconds;
use futures_util::future::join_all;
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;

/// On Kubernetes other keys share the object, so a change is applied again after a conflict.
const TRIES: usize = 20;
const MAX_LIFETIME: Duration = Duration::from_hours(100 * 365 * 24);

pub async fn run(context: &mut Context<'_>, args: &Login) -> Result<(), CtlError> {
    let usage = |text: &str| Err(CtlError::Usage(text.to_owned()));
    if args.action != LoginAction::Create && (args.role.is_some() || args.expires.is_some() || args.without_tls) {
        return usage("--role, --expires and --without-tls belong to patronictl login create");
    }
    let scope = context.cluster_name(args.cluster.as_ref())?;
    context.console.set_format(args.format);
    match (args.action, &args.name, args.role) {
        (LoginAction::List, None, _) => list(context, &scope).await,
        (LoginAction::List, Some(_), _) => usage("'list' takes no name; name the cluster with --cluster"),
        (_, None, _) => usage("Missing argument 'NAME'."),
        (LoginAction::Create, _, None) => usage("Give --role viewer, --role operator or --role admin"),
        (LoginAction::Create, Some(name), Some(role)) => create(context, &scope, (name, role), args).await,
        (LoginAction::Revoke, Some(name), _) => revoke(context, &scope, name).await,
    }
}

fn time(time: Wall) -> String {
    time.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

fn described(name: &str, login: &logins::Login, now: Wall) -> Value {
    json!({"name": name, "role": login.role, "expires_at": login.expires_at, "expired": login.has_expired(now),
        "created_at": login.created_at, "created_by": login.created_by})
}

async fn list(context: &mut Context<'_>, scope: &str) -> Result<(), CtlError> {
    let (all, now) = (context.load(scope).await?.logins.unwrap_or_default(), context.clock.wall());
    let row = |(name, login): (&String, &logins::Login)| {
        let end =
            login.expires_at.map_or("never".to_owned(), time) + if login.has_expired(now) { " (expired)" } else { "" };
        let creator = login.created_by.replace(char::is_control, " ");
        vec![json!(name), json!(login.role), json!(end), json!(time(login.created_at)), json!(creator)]
    };
    let columns = vec!["Login", "Role", "Expires", "Created", "Created by"];
    let table = Rows { columns, rows: all.logins.iter().map(row).collect(), ..Rows::default() }.render(Format::Pretty);
    context.console.report(&(table + "\n"), &all.logins.iter().map(|(name, it)| described(name, it, now)).collect());
    Ok(())
}

/// Changes the key by compare-and-swap. Returns the cluster as it was before.
async fn change<T>(
    context: &mut Context<'_>,
    scope: &str,
    change: impl Fn(&Cluster, &mut Logins) -> Result<T, String>,
) -> Result<(Cluster, T), CtlError> {
    for _ in 0..TRIES {
        let cluster = context.load(scope).await?;
        let mut logins = cluster.logins.as_deref().cloned().unwrap_or_default();
        let result = change(&cluster, &mut logins).map_err(CtlError::Message)?;
        match context.store(scope)?.write_logins(&logins, context.time_limit()).await {
            Ok(_) => return Ok((cluster, result)),
            Err(DcsError::Conflict(_)) => {}
            Err(error) => return Err(store_error(error)),
        }
    }
    Err(CtlError::message("the logins keep changing; try again"))
}

async fn create(
    context: &mut Context<'_>,
    scope: &str,
    (name, role): (&str, LoginRole),
    args: &Login,
) -> Result<(), CtlError> {
    let name = &logins::parse_name(name).map_err(|reason| CtlError::Usage(reason.to_owned()))?;
    let lifetime = args.expires.as_deref().map(lifetime).transpose()?;
    if context.ctl().authentication.as_ref().is_some_and(|own| own.username.eq_ignore_ascii_case(name)) {
        return Err(CtlError::message(format!("{name} is the cluster's own login; choose another name")));
    }
    let cluster = context.load(scope).await?;
    let warnings = check_members(context, &cluster, args.without_tls).await.map_err(CtlError::Message)?;
    let password = logins::new_password().map_err(|error| CtlError::message(error.to_string()))?;
    let (digest, now, created_by) = (logins::password_digest(&password), context.clock.wall(), context.user());
    let expires_at = lifetime.map(|lifetime| now + lifetime);
    let login = logins::Login { role, digest, created_at: now, created_by, expires_at, serial: 0 };
    let enter = |cluster: &Cluster, logins: &mut Logins| match cluster.system_id() {
        None => Err("the cluster is not initialized yet; run patronictl wait first".to_owned()),
        Some(_) if cluster.rotates_authority() => {
            Err("a rotation of the certificate authority would revoke this login; \
            let it finish, or complete it with patronictl rotate certificates --authority"
                .to_owned())
        }
        Some(_) => logins.create(name, login.clone()),
    };
    let (cluster, ()) = change(context, scope, enter).await?;
    let end = expires_at.map_or("until it is revoked".to_owned(), |end| format!("until {}", time(end)));
    let mut result = described(name, &login, now);
    result["password"] = json!(password);
    let role = role.name();
    let text = format!("The login {name} has the role {role} {end}. Its password is shown only now:\n{password}\n");
    context.console.report(&text, &result);
    warnings.iter().for_each(|warning| context.console.complain(warning));
    context.record(&cluster, Report::done("login create", format!("{name} as {role} {end}"))).await;
    Ok(())
}

fn lifetime(text: &str) -> Result<Duration, CtlError> {
    // A bare number would be seconds, which few would mean.
    let given = parse_seconds(text).filter(|_| text.trim().parse::<f64>().is_err()).map(Duration::from_secs);
    let usage = || CtlError::Usage("--expires must be a duration with its unit, such as 30min, 12h or 90d".to_owned());
    given.filter(|it| !it.is_zero() && *it <= MAX_LIFETIME).ok_or_else(usage)
}

/// Refuses a cluster in which a login would restrict or protect nothing. Returns the warnings.
async fn check_members(context: &Context<'_>, cluster: &Cluster, without_tls: bool) -> Result<Vec<String>, String> {
    let members = select::leader_first(cluster);
    let anonymous = HttpClient::new(HttpOptions { basic_auth: None, ..command_options(context.ctl()) });
    // Without a body this request changes nothing, and every agent checks the password first.
    let probe = async |member: &&Member| {
        let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), "config");
        let request = HttpRequest { method: Method::PATCH, url: &url, body: None, timeout: TIMEOUT };
        tokio::join!(anonymous.send(request), context.knows_logins(member))
    };
    let (mut warnings, mut open, mut checked) = (Vec::new(), Vec::new(), 0);
    for (member, (response, knows_logins)) in members.iter().zip(join_all(members.iter().map(probe)).await) {
        let name = &member.name;
        match response.map(|response| (response.status, response.text())) {
            Ok((401, _)) => checked += 1,
            Ok((403, text)) => warnings.push(format!("WARNING: {name} was not checked: {text}")),
            Ok(_) => open.push(*member),
            Err(error) => warnings.push(format!("WARNING: {name} was not checked: {error}")),
        }
        if knows_logins == Some(false) {
            warnings.push(format!("WARNING: {}", crate::ctl::context::refuses_logins(member)));
        }
    }
    let plain: Vec<_> =
        members.iter().copied().filter(|it| !it.data.api_url.iter().all(|url| url.starts_with("https:"))).collect();
    if !open.is_empty() {
        return Err(format!(
            "the REST API of {} needs no password, so a role would restrict nobody; set restapi.authentication first",
            select::names(&open)
        ));
    }
    if checked == 0 {
        let reasons: String = warnings.iter().map(|warning| format!("\n{warning}")).collect();
        return Err(format!(
            "no member has confirmed that its REST API needs a password; see patronictl list, and check that \
             restapi.allowlist admits this host{reasons}"
        ));
    }
    if !plain.is_empty() && !without_tls {
        return Err(format!(
            "the REST API of {} has no TLS, so the password would cross the network unencrypted; set restapi.certfile, \
             or pass --without-tls",
            select::names(&plain)
        ));
    }
    Ok(warnings)
}

async fn revoke(context: &mut Context<'_>, scope: &str, name: &str) -> Result<(), CtlError> {
    let missing = || format!("there is no login {}; see patronictl login list", name.escape_debug());
    let (cluster, login) = change(context, scope, |_, logins| logins.revoke(name).ok_or_else(missing)).await?;
    let text = format!("The login {name} is revoked.\n");
    context.console.report(&text, &json!({"name": name, "role": login.role}));
    if login.role == LoginRole::Admin {
        let remedy = if cluster.enrolled().is_some() { "Run `patronictl rotate passwords`" } else { "Change them" };
        context.console.line(&format!(
            "As an admin, it could run commands on the members and read the cluster's passwords. {remedy}, and check \
             `patronictl audit` and `patronictl login list`."
        ));
    }
    context.record(&cluster, Report::done("login revoke", name)).await;
    Ok(())
}
