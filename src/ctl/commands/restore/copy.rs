//! `patronictl restore --copy`. It runs in this process, with the configuration and the user of this host's member.

use crate::clock::Clock;
use crate::cluster::backup::{TableName, Target};
use crate::cluster::{Cluster, conn_kwargs};
use crate::config::backup::names;
use crate::config::environment::text_variables;
use crate::config::{Config, Settings};
use crate::ctl::CtlError;
use crate::ctl::backup_args::Restore;
use crate::ctl::commands::backup::archive_last_wal;
use crate::ctl::context::Context;
use crate::postgres::backup::copy::{Request, SideCopy};
use crate::postgres::backup::sources::{self, Failures};
use crate::postgres::backup::{CopyBack, Rescue, config_file, interruptible};
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::local;
use crate::postgres::instance::Instance;
use crate::postgres::process::task_activity::Activity;
use crate::sys::{self, Account};
use crate::types::Timeline;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The superuser's password for the printed command.
const PASSFILE: &str = "cluster.pgpass";
/// With a pipe, psql would commit the first part of a dump that has failed.
const DUMP: &str = "rescue.sql";

pub(super) async fn run(
    context: &mut Context<'_>,
    name: &str,
    target: &Target,
    args: &Restore,
    dir: &Path,
) -> Result<(), CtlError> {
    let cluster = context.load(name).await?;
    let settings = member_settings(context, name, &cluster)?;
    let dir = std::path::absolute(dir).map_err(|error| CtlError::message(format!("--copy: {error}")))?;
    let dir = &dir.components().collect::<std::path::PathBuf>();
    let owner = owner(&settings)?;
    let (kept, backup) = names::kept_or_label(args.backup.as_deref());
    let is_valid = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if args.stanza.as_ref().is_some_and(|stanza| kept.is_none() || !is_valid(stanza)) {
        return Err(CtlError::Usage(
            "--stanza needs the names of a stanza and of a kept backup, as backup list shows them".to_owned(),
        ));
    }
    let marker = if kept.is_none() { archive_last_wal(context, &cluster).await } else { None };
    let (system_id, current) = (cluster.initialize.clone().unwrap_or_default(), cluster.timeline().max(Timeline(1)));
    let work = || {
        interruptible(async |cancel| {
            let instance = Instance::new(Arc::clone(&settings), Clock::system());
            let activity = &Activity::printed(|line| writeln!(std::io::stdout(), "{line}").unwrap_or_default());
            let (timeline, mut failures) = (args.timeline.map(Timeline), Failures::default());
            let mut copy = 'found: {
                for repository in &sources::candidates(&settings, args.name.as_deref(), kept, &cancel)? {
                    let repository = &repository.of_stanza(args.stanza.as_ref().unwrap_or(&repository.stanza));
                    let request = Request { repository, target, timeline, backup, dir, activity };
                    let attempt = async {
                        sources::await_copy(&settings, repository, (target, current, marker), activity).await?;
                        request.side_copy(&instance, &system_id, current).await
                    };
                    match attempt.await {
                        Ok(copy) => break 'found copy,
                        Err(error) => failures.add(repository, error)?,
                    }
                }
                return failures.into_error();
            };
            copy.warnings.splice(..0, failures.warnings());
            let mut primary = local::conninfo(&instance);
            if let Some(password) = primary.shift_remove("password").filter(|_| copy.rescue.is_some()) {
                let line = format!("*:*:*:*:{}\n", password.replace('\\', "\\\\").replace(':', "\\:"));
                config_file::write_private(dir.join(PASSFILE), line).await?;
            }
            Ok((copy, primary))
        })
    };
    let result = match &owner {
        Some((user, account)) => {
            sys::run_as(user, *account, work).map_err(|error| CtlError::message(error.to_string()))?
        }
        None => std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|it| std::panic::resume_unwind(it)),
    };
    let (copy, mut primary) = result.map_err(|error| CtlError::message(error.to_string()))?;
    let other = cluster.leader_member().filter(|leader| leader.name != settings.name.as_str());
    primary.extend(other.and_then(|leader| conn_kwargs(leader.data.conn_url.as_deref()?)).into_iter().flatten());
    let sudo = owner.map(|(user, _)| format!("sudo -u {} ", quoted(&user))).unwrap_or_default();
    context.console.line(&instructions(&copy, dir, &sudo));
    if let (Target::BeforeDrop(table), Some(rescue)) = (target, &copy.rescue) {
        context.console.line(&affected(rescue));
        context.console.line(&match &rescue.copy_back {
            Ok(how) => copy_back(&copy, (table, how, &rescue.corrections), dir, &primary, &sudo),
            Err(reason) => format!("WARNING: copy the data back by hand, because {reason}."),
        });
        if !rescue.dependents.is_empty() {
            context
                .console
                .line("The dump lacks these objects, which were dropped too. Create them again as the copy has them:");
            rescue.dependents.iter().for_each(|name| context.console.line(&format!("  {name}")));
        }
    }
    Ok(())
}

fn member_settings(context: &Context<'_>, name: &str, cluster: &Cluster) -> Result<Arc<Settings>, CtlError> {
    let elsewhere =
        || CtlError::message(format!("run --copy on a member of {name}, with -c and its agent's configuration"));
    let (mut config, _) =
        Config::load(context.config_file(), text_variables(), crate::dcs::STORES).map_err(|_| elsewhere())?;
    let dynamic = cluster.config.as_ref().map(|config| Arc::clone(&config.data)).unwrap_or_default();
    config.set_dynamic(&dynamic).map_err(|error| CtlError::message(error.to_string()))?;
    if config.settings().backup.policy.is_none() {
        return Err(CtlError::message(format!("{name} has no backups; see patronictl backup enable")));
    }
    Some(config.settings()).filter(|settings| settings.scope == name).ok_or_else(elsewhere)
}

/// The agent's user, if this process is root's.
fn owner(settings: &Settings) -> Result<Option<(String, Account)>, CtlError> {
    let path = settings.backup.config_file();
    let failed = |error| format!("{}: {error}; run this on a member, as root or as its agent's user", path.display());
    let file = path.metadata().map_err(|error| CtlError::Message(failed(error)))?;
    let name = || sys::name_of(file.uid()).unwrap_or_else(|| format!("#{}", file.uid()));
    Ok(rustix::process::geteuid().is_root().then(|| (name(), Account { uid: file.uid(), gid: file.gid() })))
}

fn quoted(text: impl AsRef<std::ffi::OsStr>) -> String {
    shlex::try_quote(&text.as_ref().to_string_lossy()).unwrap_or_default().into_owned()
}

fn login(conn: &Conninfo) -> String {
    let options = [("-h", "host"), ("-p", "port"), ("-U", "user")];
    options.iter().filter_map(|(option, key)| Some(format!(" {option} {}", quoted(conn.get(*key)?)))).collect()
}

fn instructions(copy: &SideCopy, dir: &Path, sudo: &str) -> String {
    let warnings: String = copy.warnings.iter().map(|warning| format!("WARNING: {warning}\n")).collect();
    let directories: Vec<String> = copy.directories.iter().map(quoted).collect();
    format!(
        "{warnings}The copy is at {}.\nIt has no TCP port, archives nothing and runs no subscription.\n\
         Connect to it:\n  {sudo}psql{}\nRemove it when you are done:\n  {sudo}{} stop -D {} && {sudo}rm -r {}",
        copy.plan.description,
        login(&copy.conninfo),
        quoted(copy.bin_dir.join("pg_ctl")),
        quoted(dir),
        directories.join(" ")
    )
}

fn affected(rescue: &Rescue) -> String {
    let mut lines =
        vec!["The commit has dropped, emptied or rewritten these tables. In the copy they have:".to_owned()];
    for table in &rescue.tables {
        let rows = table.rows.map_or("an unknown number of".to_owned(), |rows| rows.to_string());
        let is_left_out = !table.is_copied && rescue.copy_back.is_ok();
        let note = if is_left_out { " (NOT copied by the command below)" } else { "" };
        lines.push(format!("  {}: {rows} rows{note}", table.name));
    }
    lines.join("\n")
}

fn copy_back(
    copy: &SideCopy,
    (table, how, corrections): (&TableName, &CopyBack, &[String]),
    dir: &Path,
    primary: &Conninfo,
    sudo: &str,
) -> String {
    let each = |option: &str, names: &[String]| -> String {
        names.iter().map(|name| format!(" {option} {}", quoted(name))).collect()
    };
    let mut first = "SET session_replication_role = replica".to_owned();
    let (what, options) = match how {
        CopyBack::Schema(name) => {
            // It may have been created again. This fails unless it is empty.
            first += &format!("; DROP SCHEMA IF EXISTS {name} RESTRICT");
            ("the schema back", format!(" -n {}", quoted(name)))
        }
        CopyBack::Tables(tables) => ("the table back", each("-t", tables)),
        CopyBack::Rows { tables, live_sequences } => (
            "the rows back, in addition to the present ones, without triggers and checks of foreign keys",
            format!(" --data-only{}{}", each("-t", tables), each("--exclude-table-data", live_sequences)),
        ),
    };
    let (first, dump) = (quoted(first), quoted(dir.join(DUMP)));
    // The option -d would read a name with an equals sign as a connection string.
    let (start, bin) =
        (format!("{sudo}env PGDATABASE={}", quoted(&table.database)), |name| quoted(copy.bin_dir.join(name)));
    let write = format!("{start} {}{}{options} --strict-names -f {dump}", bin("pg_dump"), login(&copy.conninfo));
    let load = format!(
        "{start} PGPASSFILE={} {}{} -X -1 -v ON_ERROR_STOP=1 -c {first} -f {dump}",
        quoted(dir.join(PASSFILE)),
        bin("psql"),
        login(primary)
    );
    if corrections.is_empty() {
        return format!("Copy {what}:\n  {write} && {load}");
    }
    let warnings: String = corrections.iter().map(|text| format!("\nWARNING: {text}.")).collect();
    format!(
        "No single command is known to be right. To copy {what}, first write a dump:\n  {write}\n\
         Correct that file as the warnings below say, and only then load it:\n  {load}{warnings}"
    )
}
