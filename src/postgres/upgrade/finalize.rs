//! The work on the new primary after an upgrade. Clients are served meanwhile, and a failure is only a warning.

use super::sql::{self, column};
use super::{Work, check, reindex};
use crate::cluster::operation::TaskReport;
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::process::program::{Program, raised};
use std::time::Duration;
use tracing::info;

const UPDATES: &str = "SELECT pg_catalog.format('ALTER EXTENSION %I UPDATE', name) \
    FROM pg_catalog.pg_available_extensions WHERE installed_version <> default_version";
/// Neither `vacuumdb` before 19 nor autovacuum analyzes partitioned tables. Before 18, a root includes its partitions.
const PARTITIONED: &str = "SELECT pg_catalog.format('ANALYZE %s%s.%I', CASE WHEN alone THEN 'ONLY ' END, \
        relnamespace::regnamespace, relname) \
    FROM pg_catalog.pg_class, (SELECT pg_catalog.current_setting('server_version_num')::int >= 180000 AS alone) version \
    WHERE relkind = 'p' AND relpersistence <> 't' AND (alone OR NOT relispartition)";
const STATEMENT_TIMEOUT: Duration = Duration::from_hours(3);

pub(super) async fn run(work: &Work<'_>, is_rollback: bool) -> Result<TaskReport, PgError> {
    let (from, to) = (work.task.from, work.task.to);
    // Archiving fails until the hook has run, so it comes first.
    let mut results = vec![hook(work, if is_rollback { (to, from) } else { (from, to) }).await];
    if !is_rollback {
        results.push(work.showing("listing the indexes to rebuild", reindex::plan(work)).await);
        results.extend(work.showing("updating extensions", run_everywhere(work, UPDATES)).await);
        results.push(work.showing("running vacuumdb", analyze(work)).await);
        if to < 19 {
            results.extend(work.showing("analyzing partitioned tables", run_everywhere(work, PARTITIONED)).await);
        }
        // Beside ANALYZE, a concurrent build can deadlock.
        results.push(reindex::run(work).await);
    }
    if results.contains(&Err(PgError::Cancelled)) {
        return Err(PgError::Cancelled);
    }
    let warnings =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error}; repeat it manually")).collect();
    Ok(TaskReport { warnings, ..TaskReport::default() })
}

async fn execute(work: &Work<'_>, what: &str, program: Program) -> Result<(), PgError> {
    info!("Running {what}");
    match program.run(work.cancel).await?.code {
        0 => Ok(()),
        code => Err(PgError::Program(format!("{what} exited with code {code}, as the log of the agent shows"))),
    }
}

async fn hook(work: &Work<'_>, (previous, current): (u32, u32)) -> Result<(), PgError> {
    let Some(command) = work.instance.settings().postgresql.post_upgrade.clone() else { return Ok(()) };
    let program = Program::command(work.instance, &command)?.args([previous, current].map(|major| major.to_string()));
    execute(work, "post_upgrade", program).await
}

/// Runs the statements that the query returns, in each database.
async fn run_everywhere(work: &Work<'_>, query: &str) -> Vec<Result<(), PgError>> {
    let mut results = Vec::new();
    let all = async {
        let options = local::program_options(work.instance).await?;
        for database in sql::databases(&sql::connect(&local::conninfo(work.instance)).await?).await? {
            for statement in column(&sql::connect_to(work.instance, &database).await?, query).await? {
                info!("Running {statement} in database {database}");
                let failed = |error| PgError::Sql(format!("{statement} failed in database {database}: {error}"));
                results.push(run_first(work, (&database, &options), &statement).await.map_err(failed));
            }
        }
        Ok(())
    };
    let result = tokio::select! {
        result = all => result,
        () = raised(work.cancel) => Err(PgError::Cancelled),
    };
    results.push(result);
    results
}

/// TimescaleDB can be updated only by the first statement of a session.
async fn run_first(work: &Work<'_>, (database, options): (&str, &str), statement: &str) -> Result<(), PgError> {
    let mut conn = local::conninfo(work.instance);
    let options = format!("{options} -c client_connection_check_interval=1000");
    conn.extend([("dbname".to_owned(), database.to_owned()), ("options".to_owned(), options)]);
    Session::open(&conn, &SessionOptions::bare()).await?.query_within(statement, STATEMENT_TIMEOUT).await?;
    Ok(())
}

/// From 18 on, `pg_upgrade` keeps most statistics, and the coarse first stages would replace them.
async fn analyze(work: &Work<'_>) -> Result<(), PgError> {
    let mode = if work.task.to >= 18 { "--analyze-only" } else { "--analyze-in-stages" };
    let program = check::client(work, Program::of_server(work.instance, "vacuumdb"), "--maintenance-db").await?;
    let program = program.args(["--all", mode]);
    execute(work, &format!("vacuumdb --all {mode}"), program).await
}
