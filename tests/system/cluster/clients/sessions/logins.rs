//! Who is admitted.

use super::client::{Client, PASSWORD};
use super::fixture::Fixture;
use serde_json::json;

/// The proxy connects from 127.0.0.1.
const RULES: &str = r#"local all all trust
host all trusted 127.0.0.1/32 trust
host all,replication all 127.0.0.1/32 md5
host all all 127.0.0.2/32 reject
host all app 127.0.0.3/32 reject
host postgres all 127.0.0.2/31 scram-sha-256
hostssl all all 127.0.0.4/32 scram-sha-256
hostnossl sameuser all 127.0.0.4 255.255.255.255 md5
host "all" all 127.0.0.5/32 scram-sha-256
host all "all",other 127.0.0.5/32 scram-sha-256
host replication all 127.0.0.6/32 scram-sha-256
host all all ::/0 scram-sha-256
host all +reader 127.0.0.7/32 scram-sha-256
host all all 127.0.0.7/32 scram-sha-256
host all +reader 127.0.0.9/32 scram-sha-256
host all +reader 127.0.0.20/32 reject
host all all 127.0.0.21/32 ident
hostssl all all 127.0.0.22/32 scram-sha-256 clientcert=verify-ca
host all all 127.0.0.16/28 scram-sha-256"#;

fn rules_decide_as_on_the_server(fixture: &Fixture) {
    let (direct, mut admitted) = (fixture.direct_port(), 0);
    for host in (1..=9).chain([20]) {
        for (user, database) in [("app", "postgres"), ("app", "app"), ("other", "postgres"), ("other", "app")] {
            let [expected, result] =
                [direct, fixture.port].map(|it| Client::open(host, it).log_in(user, database, PASSWORD));
            assert_eq!(result, expected, "{user} to {database} from 127.0.0.{host}");
            admitted += usize::from(result.is_empty());
        }
    }
    assert_eq!(admitted, 16);
    // The proxy cannot evaluate these rules, or the server would not check the key.
    for (host, user) in [(21, "app"), (7, "trusted")] {
        assert_eq!(Client::open(host, fixture.port).log_in(user, "postgres", PASSWORD), "28000", "{host}");
    }
}

fn the_server_has_the_last_word(fixture: &Fixture) {
    for (user, database, password, code) in [
        ("app", "postgres", "wrong", "28P01"),
        ("nobody'", "postgres", PASSWORD, "28P01"),
        ("reader", "postgres", "", "28P01"),
        ("expired", "postgres", PASSWORD, "28P01"),
        ("locked", "postgres", PASSWORD, "28000"),
        ("limited", "postgres", PASSWORD, "53300"),
        ("app", "missing", PASSWORD, "3D000"),
    ] {
        let results =
            [fixture.direct_port(), fixture.port].map(|it| Client::open(1, it).log_in(user, database, password));
        assert_eq!(results, [code; 2], "{user}");
    }
    fixture.sql("ALTER ROLE other PASSWORD 'new'");
    assert_eq!([PASSWORD, "new"].map(|it| Client::open(1, fixture.port).log_in("other", "app", it)), ["28P01", ""]);
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn logins_are_decided_as_by_the_server() {
    let fixture = Fixture::new("session-logins", 1);
    let mut idle = Client::open(1, fixture.port);
    for role in ["trusted", "expired VALID UNTIL '2001-01-01'", "locked NOLOGIN", "limited CONNECTION LIMIT 0"] {
        fixture.sql(&format!("CREATE USER {role} PASSWORD '{PASSWORD}'"));
    }
    fixture.sql("CREATE DATABASE app");
    let (cert, rules) = (fixture.cluster.dir.join("cert"), Vec::from_iter(RULES.lines()));
    fixture.reload(&json!({"postgresql": {"pg_hba": rules, "parameters": {"ssl_ca_file": cert}},
        "proxy": {"allowlist": ["127.0.0.0/27"], "max_connections": 4}}));
    rules_decide_as_on_the_server(&fixture);
    the_server_has_the_last_word(&fixture);

    let verified = format!("host=localhost sslmode=verify-full sslrootcert={} channel_binding=require", cert.display());
    let has_tls = |options: &str| fixture.psql(options, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()");
    assert_eq!([has_tls(&verified), has_tls("sslmode=disable")], ["t", "f"]);
    if fixture.sql("SELECT current_setting('server_version_num')::int >= 180000") == "t" {
        assert_eq!(has_tls(&format!("{verified} sslnegotiation=direct max_protocol_version=latest")), "t");
    }
    // TLS from the server's own files.
    fixture.sql("ALTER SYSTEM SET ssl = on");
    fixture.reload(&json!({"postgresql": {"parameters": {"ssl": null}}}));
    assert_eq!(has_tls(""), "t");
    assert!(has_tls("replication=database").contains("use the primary port"));

    let (mut outsider, mut large) = (Client::open(40, fixture.port), Client::open(1, fixture.port));
    assert!(outsider.log_in("app", "app", PASSWORD) == "28000" && outsider.error.contains("allowlist"));
    large.send(&[0, 1, 0, 0]);
    assert_eq!([large.responses(), idle.responses()], ["end"; 2]);
    fixture.wait_metric("proxy_sessions", "", 0);
    let mut sessions = [(); 4].map(|()| Client::open(7, fixture.port));
    sessions.iter_mut().for_each(|session| assert_eq!(session.log_in("app", "app", PASSWORD), ""));
    assert_eq!(Client::open(1, fixture.port).log_in("app", "app", PASSWORD), "53300");
    super::state::cancel_a_running_query(&fixture, &mut sessions[0]);
    let (code, list) = fixture.cluster.ctl(&["sessions", "--check"]);
    assert!(code == 0 && list.contains(&sessions[0].address().to_string()), "{list}");
    assert!(!fixture.cluster.nodes[0].log().contains("SCRAM-SHA-256$"));
}
