//! The `patronictl` scenarios, by area. `scenarios.json` records what Python's patronictl does in each.

use super::fixture::{Scenario, member, scenario};
use serde_json::json;

fn scheduled() -> &'static str {
    r#"{"leader":"a","member":"b","scheduled_at":"2099-01-01T00:00:00+00:00"}"#
}

/// Members that use every column.
fn full(scenario: Scenario) -> Scenario {
    let b = json!({"pending_restart": true, "pending_restart_reason": {
            "max_connections": {"old_value": "100", "new_value": "200"},
            "shared_preload_libraries": {"old_value": "pg_stat_statements", "new_value": "pg_stat_statements,auto_explain"}},
        "scheduled_restart": {"schedule": "2099-01-01T00:00:00+00:00", "postgres_version": "15.99"},
        "tags": {"clonefrom": true, "zone": "eu, west", "nofailover": true}, "state": "running",
        "replication_state": "streaming", "receive_lsn": 50_331_648, "replay_lsn": 40_000_000});
    scenario
        .with("members/b", &member("b", b))
        .with(
            "members/c",
            r#"{"state":"stopped","role":"replica","api_url":"http://127.0.0.3:1/patroni","version":"4.1.6"}"#,
        )
        .with("failover", scheduled())
        .with("config", r#"{"ttl":30,"loop_wait":1,"pause":true}"#)
}

/// list, topology, history, show-config, version, dsn.
pub fn reading() -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    for format in ["pretty", "tsv", "json", "yaml", "yml"] {
        scenarios.push(scenario(&format!("list batman -f {format}")));
        scenarios.push(full(scenario(&format!("list -f {format} batman"))));
        scenarios.push(full(scenario(&format!("list -e --format {format} batman"))));
        scenarios.push(scenario(&format!("history batman -f {format}")));
        scenarios.push(scenario(&format!("history --format={format} batman")).without("history"));
    }
    scenarios.extend([
        scenario("list -e batman"),
        scenario("list -t batman"),
        scenario("list batman nosuch batman"),
        scenario("list -f json batman nosuch"),
        scenario("list batman").without("initialize"),
        scenario("list batman").with("initialize", "").without("leader"),
        scenario("list batman")
            .with("members/b", &member("b", json!({"conn_url": "postgres://127.0.0.2:5432/postgres"}))),
        scenario("list batman")
            .with("members/b", &member("b", json!({"xlog_location": 0, "state": "creating replica"}))),
        scenario("list batman").with("members/b", &member("b", json!({"role": "master", "state": "start failed"}))),
        scenario("list batman")
            .with("config", r#"{"standby_cluster":{"host":"h"}}"#)
            .with("members/a", &member("a", json!({"role": "standby_leader"}))),
        scenario("list batman")
            .with("config", r#"{"synchronous_mode":true}"#)
            .with("sync", r#"{"leader":"a","sync_standby":"b"}"#),
        scenario("list"),
        scenario("topology"),
        scenario("topology batman"),
        full(scenario("topology batman nosuch")),
        scenario("topology batman")
            .with("members/c", &member("c", json!({"tags": {"replicatefrom": "b"}})))
            .with("members/d", &member("d", json!({"tags": {"replicatefrom": "c"}}))),
        scenario("topology batman").without("leader"),
        scenario("show-config batman"),
        scenario("show-config nosuch"),
        scenario("show-config batman")
            .with("config", r#"{"a":{"x":["1",1,null,true,"on"]},"s":"it's: #","z":1.5,"e":{}}"#),
        scenario("history batman").with("history", r#"[[1,5,"r"],[2,6,"r","2026-05-29T04:00:00+00:00"]]"#),
        scenario("version"),
        scenario("version batman"),
        scenario("version batman b"),
        scenario("version batman x"),
        scenario("version nosuch"),
        scenario("version batman").api("GET /patroni", 503, r#"{"state":"stopped","patroni":{"version":"1.2"}}"#),
        scenario("version batman").api("GET /patroni", 200, r#"{"server_version":90624}"#),
        scenario("version batman b")
            .with("members/b", r#"{"api_url":"http://127.0.0.1:1/patroni","conn_url":"postgres://h/p"}"#),
        scenario("version batman").without("members/a").with("members/b", r#"{"conn_url":"postgres://h/p"}"#),
        scenario("dsn batman"),
        scenario("dsn nosuch"),
        scenario("dsn batman").without("leader"),
        scenario("dsn batman -m b"),
        scenario("dsn batman --member x"),
        scenario("dsn batman -m b -r replica"),
        scenario("dsn batman").with("members/a", &member("a", json!({"conn_url": "postgres://[::1]:5433/postgres"}))),
        scenario("dsn batman").with("members/a", &member("a", json!({"conn_url": "postgres://Host.Example/postgres"}))),
    ]);
    for role in ["leader", "primary", "standby-leader", "replica", "standby", "any"] {
        scenarios.push(scenario(&format!("dsn -r {role} batman")));
        scenarios.push(
            scenario(&format!("dsn --role {role} batman"))
                .with("members/a", &member("a", json!({"role": "standby_leader"}))),
        );
    }
    scenarios
}

/// Options, configuration, errors in the arguments.
pub fn arguments() -> Vec<Scenario> {
    let mut scenarios: Vec<Scenario> = [
        "nosuch",
        "lst",
        "list --nosuch",
        "list --formt json",
        "restart --fo",
        "list -x",
        "list -ez",
        "list -f xml",
        "list -w x batman",
        "restart",
        "restart batman --role x",
        "flush",
        "flush batman",
        "flush batman b",
        "demote-cluster --port x",
        "list --format",
        "-c",
        "list --extended=1",
        "history a b c",
        "pause a b",
        "query -f /nonexistent -c x",
        "--nosuch list",
        "--nosuch=1 list",
        "-k",
        "reload",
        "reinit",
        "remove",
        "switchover --nosuch",
        "edit-config --se x",
        "query batman --form json",
        "list -e -e -f json -f tsv batman",
        "list -- batman",
        "resume --wait --wiat",
    ]
    .map(scenario)
    .to_vec();
    scenarios.extend([
        scenario("-c /nonexistent list"),
        scenario("--config-file DIR/nosuch.yml list"),
        scenario("list").env("PATRONICTL_CONFIG_FILE", "DIR/nosuch.yml"),
        scenario("list").env("PATRONICTL_CONFIG_FILE", "DIR/ctl.yml"),
        scenario("-c DIR/ctl.yml list -f tsv"),
        scenario("-c DIR/ctl.yml show-config"),
        scenario("-c DIR/ctl.yml history -f tsv"),
        scenario("-c DIR/ctl.yml dsn"),
        scenario("-c DIR/ctl.yml version"),
        scenario("-c DIR/ctl.yml topology"),
        scenario("-c DIR/ctl.yml pause"),
        scenario("-c DIR/ctl.yml edit-config -s ttl=21 --force"),
        scenario("-c DIR/ctl.yml failover --candidate b --force"),
        scenario("-c DIR/ctl.yml switchover --force"),
        scenario("-c DIR/ctl.yml demote-cluster"),
        scenario("-c DIR/ctl.yml promote-cluster"),
        scenario("-d foo://x list batman"),
        scenario("-d etcd3://127.0.0.1:ETCDPORT list batman"),
        scenario("list batman").env("PATRONI_ETCD3_HOST", ""),
        scenario("list batman").env("PATRONI_ETCD3_HOST", "").env("DCS_URL", "etcd3://127.0.0.1:ETCDPORT"),
        scenario("list batman").env("PATRONI_ETCD3_HOST", "").env("DCS_URL", "etcd3://127.0.0.1:ETCDPORT/nosuch"),
        scenario("list batman").env("PATRONI_NAMESPACE", "/nosuch"),
        scenario("list").env("PATRONI_SCOPE", "batman"),
        scenario("version").env("PATRONI_ETCD3_HOST", ""),
        scenario("list").env("XDG_CONFIG_HOME", "DIR/xdg"),
        scenario("list").env("HOME", "DIR/home"),
        scenario("list").env("HOME", "DIR/home").env("XDG_CONFIG_HOME", "DIR/nosuch"),
        scenario("-c DIR/folder list"),
        scenario("-c DIR/bad.yml list"),
        scenario("-c DIR/empty.yml list batman"),
        scenario("-c DIR/other.yml list"),
        scenario("-c DIR/other.yml -d etcd3://127.0.0.1:ETCDPORT/service list"),
        scenario("-c DIR/ctl.yml -c DIR/other.yml list"),
        scenario("list batman").env("PATRONI_CONFIGURATION", "{scope: batman, etcd3: {host: '127.0.0.1:ETCDPORT'}}"),
        // No cluster name is given.
        scenario("pause"),
        scenario("dsn"),
        scenario("history"),
        scenario("switchover"),
    ]);
    scenarios
}

/// restart, reload, reinit, flush.
pub fn members() -> Vec<Scenario> {
    let pending = || member("b", json!({"pending_restart": true}));
    let waiting = || member("b", json!({"scheduled_restart": {"schedule": "2099-01-01T00:00:00+00:00"}}));
    let paused = r#"{"pause":true}"#;
    vec![
        scenario("restart batman").input("\ny\n\n"),
        scenario("restart batman").input("now\nn\n"),
        scenario("restart batman").input("now\nmaybe\nYES\n15.5\n"),
        scenario("restart batman").input("soon\n"),
        scenario("restart batman").input("2099-01-01T00:00\ny\n\n"),
        scenario("restart batman").input("2099-01-01T00:00\nn\n").env("TZ", "Europe/Berlin"),
        scenario("restart batman"),
        scenario("restart batman --force"),
        scenario("restart batman b --force"),
        scenario("restart batman a b x --force"),
        scenario("restart batman x --force"),
        scenario("restart batman b -r leader --force"),
        scenario("restart batman -r leader --force"),
        scenario("restart batman -r primary --force"),
        scenario("restart batman -r standby-leader --force"),
        scenario("restart batman -r replica --force"),
        scenario("restart batman -r standby --force"),
        scenario("restart nosuch --force"),
        scenario("restart batman --pending --force"),
        scenario("restart batman --pending --force").with("members/b", &pending()),
        scenario("restart batman --pending").input("now\ny\n\n"),
        scenario("restart batman --pending --scheduled 2099-01-01T00:00+00:00").input("y\n\n"),
        scenario("restart batman --pending --scheduled 2099-01-01T00:00+00:00").input("n\n"),
        scenario("restart batman b --any --force"),
        scenario("restart batman -r replica --any --force"),
        scenario("restart batman b --pg-version 10 --force"),
        scenario("restart batman b --pg-version 15.5 --force"),
        scenario("restart batman b --pg-version x").input("\ny\n"),
        scenario("restart batman b --timeout 5min --force"),
        scenario("restart batman b --scheduled 2099-01-01T00:00:00.5+02:00 --force"),
        scenario("restart batman b --scheduled 2099-01-01T00:00 --force").with("members/b", &waiting()),
        scenario("restart batman b --scheduled 2099-01-01 --force"),
        scenario("restart batman b --scheduled now --force"),
        scenario("restart batman b --scheduled '' --force"),
        scenario("restart batman b --scheduled soon --force"),
        scenario("restart batman b --scheduled 2099-01-01T00:00 --force").with("config", paused),
        scenario("restart batman b --scheduled 2099-01-01T00:00 --force").api(
            "POST /restart",
            202,
            "restart scheduled",
        ),
        scenario("restart batman b --force").api("POST /restart", 409, "x"),
        scenario("restart batman b --force").api("POST /restart", 503, "restart failed"),
        scenario("restart batman --force").api("POST /restart", 500, "a").api("POST /restart", 200, "b"),
        scenario("restart batman b --force")
            .with("members/b", r#"{"api_url":"http://127.0.0.1:1/patroni","conn_url":"postgres://h/p"}"#),
        scenario("reload batman").input("y\n"),
        scenario("reload batman").input("n\n"),
        scenario("reload batman"),
        scenario("reload batman --force"),
        scenario("reload batman b --force").with("config", r#"{"loop_wait":7}"#),
        scenario("reload batman b --force").with("config", "{}"),
        scenario("reload batman b --force").api("POST /reload", 200, "x"),
        scenario("reload batman b --force").api("POST /reload", 500, "x"),
        scenario("reload batman x --force"),
        scenario("reload batman -r replica --force"),
        scenario("reload nosuch --force"),
        scenario("reinit batman b").input("y\n"),
        scenario("reinit batman b").input("n\n"),
        scenario("reinit batman").input("b\ny\n"),
        scenario("reinit batman").input("x\n"),
        scenario("reinit batman").input("\n"),
        scenario("reinit batman"),
        scenario("reinit batman --force"),
        scenario("reinit batman a --force"),
        scenario("reinit batman b --force --from-leader"),
        scenario("reinit batman b").input("y\ny\n").api("POST /reinitialize", 503, "restart already in progress").api(
            "POST /reinitialize",
            200,
            "ok",
        ),
        scenario("reinit batman b").input("y\nn\n").api("POST /reinitialize", 503, "restart already in progress"),
        scenario("reinit batman b --force").api("POST /reinitialize", 503, "restart already in progress"),
        scenario("reinit batman b --force --wait").api("GET /patroni", 200, r#"{"state":"creating replica"}"#).api(
            "GET /patroni",
            200,
            r#"{"state":"running"}"#,
        ),
        scenario("reinit nosuch b --force"),
        scenario("flush batman restart").input("y\n"),
        scenario("flush batman restart").input("n\n"),
        scenario("flush batman restart --force").with("members/b", &waiting()),
        scenario("flush batman b restart --force").with("members/b", &waiting()),
        scenario("flush batman b restart --force").with("members/b", &waiting()).api(
            "DELETE /restart",
            404,
            "no restarts",
        ),
        scenario("flush batman -r leader restart --force"),
        scenario("flush batman x restart --force"),
        scenario("flush nosuch restart"),
        scenario("flush batman switchover"),
        scenario("flush batman switchover").with("failover", scheduled()),
        scenario("flush batman switchover").with("failover", scheduled()).api("DELETE /switchover", 404, "none"),
        scenario("flush batman switchover").with("failover", scheduled()).api("DELETE /switchover", 500, "a").api(
            "DELETE /switchover",
            200,
            "b",
        ),
        scenario("flush batman switchover --force").with("failover", scheduled()).api("DELETE /switchover", 500, "a"),
        scenario("flush batman switchover").with("failover", r#"{"leader":"a","member":"b"}"#),
        scenario("flush batman switchover")
            .with("failover", scheduled())
            .with("members/a", &member("a", json!({"api_url": "http://127.0.0.1:1/patroni"}))),
    ]
}

/// failover, switchover, pause, resume, demote-cluster, promote-cluster, remove.
pub fn cluster() -> Vec<Scenario> {
    let unreachable = member("a", json!({"role": "primary", "api_url": "http://127.0.0.1:1/patroni"}));
    let asynchronous = |p: Scenario| {
        p.with("config", r#"{"synchronous_mode":true}"#).with("sync", r#"{"leader":"a","sync_standby":"c"}"#)
    };
    let standby_leader = member("a", json!({"role": "standby_leader"}));
    vec![
        scenario("switchover batman").input("\nb\n\ny\n"),
        scenario("switchover batman").input("\n\n\ny\n"),
        scenario("switchover batman").input("b\n"),
        scenario("switchover batman").input("\nx\n"),
        scenario("switchover batman").input("\na\n"),
        scenario("switchover batman").input("\nb\n2099-01-01T00:00\ny\n"),
        scenario("switchover batman").input("\nb\n2099-01-01T00:00\nn\n"),
        scenario("switchover batman").input("\nb\nsoon\n"),
        scenario("switchover batman").input("\nb\n\nn\n"),
        scenario("switchover batman"),
        scenario("switchover batman --force"),
        scenario("switchover batman --leader a --candidate b --force"),
        scenario("switchover batman --primary a --force"),
        scenario("switchover batman --leader b --force"),
        scenario("switchover batman --candidate a --force"),
        scenario("switchover batman --candidate x --force"),
        scenario("switchover batman --candidate b --scheduled 2099-01-01T00:00+01:00 --force").api(
            "POST /switchover",
            202,
            "Switchover scheduled",
        ),
        scenario("switchover batman --scheduled 2099-01-01T00:00 --force").env("TZ", "Europe/Berlin"),
        scenario("switchover batman --scheduled soon --force"),
        scenario("switchover batman --scheduled 2099-01-01T00:00 --force").with("config", r#"{"pause":true}"#),
        scenario("switchover batman --force").api("POST /switchover", 412, "leader name does not match"),
        scenario("switchover batman --force").api("POST /switchover", 503, "Switchover failed"),
        scenario("switchover batman --force").api("POST /switchover", 501, "Server does not support this operation"),
        scenario("switchover batman --force").without("leader"),
        scenario("switchover batman --force").without("members/b"),
        scenario("switchover batman --force").with("members/b", &member("b", json!({"tags": {"nofailover": true}}))),
        scenario("switchover batman").with("config", r#"{"standby_cluster":{"host":"h"}}"#).input("\n\n\nn\n"),
        scenario("switchover nosuch --force"),
        scenario("switchover batman --force").with("members/a", &unreachable),
        scenario("switchover batman --candidate b --scheduled 2099-01-01T00:00 --force")
            .with("members/a", &unreachable),
        scenario("switchover batman --force").reaction("POST /switchover", "leader", "b"),
        scenario("failover batman").input("b\ny\n"),
        scenario("failover batman").input("\n"),
        scenario("failover batman").input("b\nn\n"),
        scenario("failover batman"),
        scenario("failover batman --force"),
        scenario("failover batman --candidate b --force"),
        scenario("failover batman --candidate a --force"),
        scenario("failover batman --candidate x --force"),
        scenario("failover batman --candidate b --force").without("leader"),
        scenario("failover batman --candidate b").without("leader").input("y\n"),
        scenario("failover batman --candidate b --force").with("leader", "gone"),
        scenario("failover batman --candidate b --force").with("members/a", &unreachable),
        scenario("failover batman --candidate b --force").api("POST /failover", 503, "Failover failed"),
        asynchronous(scenario("failover batman --candidate b")).input("y\ny\n"),
        asynchronous(scenario("failover batman --candidate b")).input("n\n"),
        asynchronous(scenario("failover batman --candidate b --force")),
        scenario("pause batman"),
        scenario("resume batman"),
        scenario("pause batman").with("config", r#"{"pause":true}"#),
        scenario("resume batman").with("config", r#"{"pause":true}"#),
        scenario("pause batman").api("PATCH /config", 500, "x"),
        scenario("resume batman").with("config", r#"{"pause":true}"#).api("PATCH /config", 401, "no auth"),
        scenario("pause batman").with("members/a", &unreachable),
        scenario("pause batman").with("members/a", &unreachable).without("members/b"),
        scenario("pause nosuch"),
        scenario("pause --wait batman")
            .reaction("PATCH /config", "members/a", &member("a", json!({"role": "primary", "pause": true})))
            .reaction("PATCH /config", "members/b", &member("b", json!({"pause": true}))),
        scenario("resume --wait batman").with("config", r#"{"pause":true,"loop_wait":1}"#),
        scenario("pause --wait batman")
            .reaction("PATCH /config", "members/a", &member("a", json!({"role": "primary", "pause": true})))
            .reaction("PATCH /config", "members/b", &member("b", json!({"x": 1}))),
        scenario("demote-cluster batman --host h").input("n\n"),
        scenario("demote-cluster batman --primary-slot-name s"),
        scenario(
            "demote-cluster batman --host h --port 5433 --restore-command 'cp %f %p' --primary-slot-name s --force",
        )
        .reaction("PATCH /config", "members/a", &standby_leader),
        scenario("demote-cluster batman --port 5433 --force").api("PATCH /config", 500, "x"),
        scenario("demote-cluster batman --host h --force").with("members/a", &standby_leader),
        scenario("demote-cluster batman --host h --force").without("leader"),
        scenario("promote-cluster batman"),
        scenario("promote-cluster batman").with("members/a", &standby_leader).input("n\n"),
        scenario("promote-cluster batman").with("members/a", &standby_leader).input("y\n").reaction(
            "PATCH /config",
            "members/a",
            &member("a", json!({"role": "primary"})),
        ),
        scenario("promote-cluster batman --force").without("leader"),
        scenario("remove batman").input("batman\nYes I am aware\na\n"),
        scenario("remove batman").input("x\n"),
        scenario("remove batman").input("\nbatman\nyes\n"),
        scenario("remove batman").input("batman\nYes I am aware\nb\n"),
        scenario("remove batman -f json").input("batman\nYes I am aware\n").without("leader"),
        scenario("remove batman").input("batman\n"),
        scenario("remove nosuch").input("nosuch\nYes I am aware\n"),
        scenario("remove batman -f tsv"),
    ]
}

/// edit-config.
pub fn editing() -> Vec<Scenario> {
    vec![
        scenario("edit-config batman -s ttl=20").input("y\n"),
        scenario("edit-config batman -s ttl=20").input("n\n"),
        scenario("edit-config batman -s ttl=20"),
        scenario("edit-config batman -s ttl=20 --force"),
        scenario("edit-config batman -q -s ttl=20 --force"),
        scenario("edit-config batman -q -s ttl=20").input("y\n"),
        scenario("edit-config batman -s ttl=30"),
        scenario("edit-config batman -q -s ttl=30"),
        scenario(
            "edit-config batman -s ttl= -s x.y.z=on -s l='[1, {a: b}]' -s s=text -s n=1.5 -s o=0o17 -s h=0x1f --force",
        ),
        scenario("edit-config batman -s ttl=null -s loop_wait=null --force"),
        scenario(
            "edit-config batman -s postgresql.parameters.a=null -s postgresql.parameters.max_connections=null --force",
        ),
        scenario("edit-config batman -p work_mem=8MB -p ' auto_explain.log_analyze=on' -p a=null --force"),
        scenario("edit-config batman -s postgresql.parameters.auto_explain.log_min_duration=5 --force"),
        scenario("edit-config batman -s ttl.x=1 --force"),
        scenario("edit-config batman -s ' ttl = 21 ' --force"),
        scenario("edit-config batman -s ttl --force"),
        scenario("edit-config batman -s '' --force"),
        scenario("edit-config batman -s 'a=[' --force"),
        scenario("edit-config batman -s -x=1 --force"),
        scenario("edit-config batman --apply DIR/patch.yml").input("y\n"),
        scenario("edit-config batman --apply DIR/patch.yml -s ttl=22 --force"),
        scenario("edit-config batman --replace DIR/patch.yml --force"),
        scenario("edit-config batman --replace DIR/patch.yml --apply DIR/patch.yml -p b=1 --force"),
        scenario("edit-config batman --apply DIR/nosuch.yml --force"),
        scenario("edit-config batman --apply -").input("ttl: 40\n"),
        scenario("edit-config batman --apply - --force").input("ttl: 40\npostgresql: {parameters: {a: null}}\n"),
        scenario("edit-config batman --replace - --force").input("ttl: 40\n"),
        scenario("edit-config batman --replace -").input("ttl: 30\n"),
        scenario("edit-config batman --apply - --force").input("ttl: [\n"),
        scenario("edit-config batman").env("EDITOR", "DIR/shorter").input("y\n"),
        scenario("edit-config batman --force").env("EDITOR", "DIR/shorter"),
        scenario("edit-config batman").env("EDITOR", "DIR/fails"),
        scenario("edit-config batman").env("EDITOR", "true"),
        scenario("edit-config batman").env("EDITOR", "DIR/rival").input("y\n"),
        scenario("edit-config batman").env("PATH", "/nonexistent"),
        scenario("edit-config batman -s x=1").without("config"),
        scenario("edit-config nosuch -s x=1"),
        scenario("edit-config batman -s comment='ä 漢 # x' --force"),
    ]
}
