//! Data directories and servers that do not start.

use super::{Member, TIMEOUT, as_postgres, eventually, primary};
use patroni::clock::Clock;
use patroni::cluster::{StopMode, Unfinished};
use patroni::postgres::{DataControl, PostgresControl, Server, StartAs, StopControl};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use tokio::sync::watch;

#[apply(system_test)]
fn a_bootstrap_is_unfinished_until_its_last_step() {
    as_postgres(async {
        let member = Member::new("node1", |_| {});
        let (_owner, cancel) = watch::channel(false);
        let next_agent = Server::new(Arc::new(member.settings.clone()), Clock::system());
        member.server.initdb(cancel.clone()).await.unwrap();
        assert_eq!(next_agent.look().await.unfinished, Some(Unfinished::NeverStarted));
        member.start(&StartAs::Primary).await;
        assert_eq!(next_agent.look().await.unfinished, Some(Unfinished::Started));
        member.server.post_bootstrap(cancel).await.unwrap();
        assert_eq!(next_agent.look().await.unfinished, None);
    });
}

#[apply(system_test)]
fn a_failed_start_is_explained_and_a_wrong_mode_is_repaired() {
    as_postgres(async {
        let (mut member, postmaster) = primary(|_| {}).await;
        member.stop(postmaster, StopMode::Fast).await;
        let fail = async |member: &Member| {
            member.server.write_config(&StartAs::Primary).await.unwrap();
            if let Ok(postmaster) = member.server.launch(&StartAs::Primary).await {
                tokio::time::timeout(TIMEOUT, member.server.exited(postmaster)).await.unwrap();
            }
        };
        let fails_with = async |member: &Member, text: &str| {
            let failure = async || member.server.look().await.start_failure.unwrap_or_default();
            eventually(text, failure, |failure| failure.starts_with("FATAL:") && failure.contains(text)).await;
        };
        // The logging collector is already running when `pg_hba.conf` is read.
        let good = member.settings.clone();
        member.reconfigure(|s| {
            s.postgresql.parameters.insert("logging_collector".to_owned(), "on".to_owned());
            s.postgresql.pg_hba = Some(vec!["nonsense".to_owned()]);
        });
        fail(&member).await;
        fails_with(&member, "pg_hba.conf").await;
        // This one goes to standard error.
        member.reconfigure(|s| {
            s.postgresql.parameters.insert("shared_preload_libraries".to_owned(), "no_such_library".to_owned());
        });
        fail(&member).await;
        fails_with(&member, "no_such_library").await;

        member.reconfigure(|s| *s = good);
        let pgpass = member.settings.postgresql.pgpass.clone().unwrap();
        let conn = patroni::postgres::connection::local::conninfo(&member.server.instance);
        let write_pgpass = || patroni::postgres::connection::pgpass::write(&member.settings, &conn).unwrap();
        write_pgpass();
        std::fs::set_permissions(&pgpass, Permissions::from_mode(0o660)).unwrap();
        std::fs::set_permissions(member.data(), Permissions::from_mode(0o2770)).unwrap();
        write_pgpass();
        member.start(&StartAs::Primary).await;
        let mode = |path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(member.data()), mode(pgpass)), (0o750, 0o600));
        assert_eq!(member.server.look().await.start_failure, None);
    });
}

#[apply(system_test)]
fn a_member_from_init_does_not_start_without_its_address() {
    as_postgres(async {
        let (mut member, postmaster) = primary(|_| {}).await;
        member.stop(postmaster, StopMode::Fast).await;
        let (own, dir) = (member.settings.postgresql.connect_address.clone(), member.data().with_file_name("member"));
        // This address is reserved for documentation, so no interface has it.
        member.reconfigure(|s| {
            s.membership.dir = Some(dir);
            s.postgresql.listen_addresses = "127.0.0.1,203.0.113.77".to_owned();
            s.postgresql.connect_address = "203.0.113.77:5432".to_owned();
        });
        member.server.launch(&StartAs::Primary).await.unwrap_err();
        assert!(member.server.look().await.start_failure.unwrap().contains("does not have its address"));
        // Any other address may be missing.
        member.reconfigure(|s| s.postgresql.connect_address = own);
        member.start(&StartAs::Primary).await;
    });
}
