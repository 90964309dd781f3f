//! The `patronictl` scenarios, by area. `plays.json` records what Python's patronictl does in each.

use super::stage::{Play, member, play};
use serde_json::json;

fn scheduled() -> &'static str {
    r#"{"leader":"a","member":"b","scheduled_at":"2099-01-01T00:00:00+00:00"}"#
}

/// Members that use every column.
fn full(play: Play) -> Play {
    let b = json!({"pending_restart": true, "pending_restart_reason": {
            "max_connections": {"old_value": "100", "new_value": "200"},
            "shared_preload_libraries": {"old_value": "pg_stat_statements", "new_value": "pg_stat_statements,auto_explain"}},
        "scheduled_restart": {"schedule": "2099-01-01T00:00:00+00:00", "postgres_version": "15.99"},
        "tags": {"clonefrom": true, "zone": "eu, west", "nofailover": true}, "state": "running",
        "replication_state": "streaming", "receive_lsn": 50_331_648, "replay_lsn": 40_000_000});
    play.with("members/b", &member("b", b))
        .with(
            "members/c",
            r#"{"state":"stopped","role":"replica","api_url":"http://127.0.0.3:1/patroni","version":"4.1.6"}"#,
        )
        .with("failover", scheduled())
        .with("config", r#"{"ttl":30,"loop_wait":1,"pause":true}"#)
}

/// list, topology, history, show-config, version, dsn.
pub fn reading() -> Vec<Play> {
    let mut plays = Vec::new();
    for format in ["pretty", "tsv", "json", "yaml", "yml"] {
        plays.push(play(&format!("list batman -f {format}")));
        plays.push(full(play(&format!("list -f {format} batman"))));
        plays.push(full(play(&format!("list -e --format {format} batman"))));
        plays.push(play(&format!("history batman -f {format}")));
        plays.push(play(&format!("history --format={format} batman")).without("history"));
    }
    plays.extend([
        play("list -e batman"),
        play("list -t batman"),
        play("list batman nosuch batman"),
        play("list -f json batman nosuch"),
        play("list batman").without("initialize"),
        play("list batman").with("initialize", "").without("leader"),
        play("list batman").with("members/b", &member("b", json!({"conn_url": "postgres://127.0.0.2:5432/postgres"}))),
        play("list batman").with("members/b", &member("b", json!({"xlog_location": 0, "state": "creating replica"}))),
        play("list batman").with("members/b", &member("b", json!({"role": "master", "state": "start failed"}))),
        play("list batman")
            .with("config", r#"{"standby_cluster":{"host":"h"}}"#)
            .with("members/a", &member("a", json!({"role": "standby_leader"}))),
        play("list batman")
            .with("config", r#"{"synchronous_mode":true}"#)
            .with("sync", r#"{"leader":"a","sync_standby":"b"}"#),
        play("list"),
        play("topology"),
        play("topology batman"),
        full(play("topology batman nosuch")),
        play("topology batman")
            .with("members/c", &member("c", json!({"tags": {"replicatefrom": "b"}})))
            .with("members/d", &member("d", json!({"tags": {"replicatefrom": "c"}}))),
        play("topology batman").without("leader"),
        play("show-config batman"),
        play("show-config nosuch"),
        play("show-config batman").with("config", r#"{"a":{"x":["1",1,null,true,"on"]},"s":"it's: #","z":1.5,"e":{}}"#),
        play("history batman").with("history", r#"[[1,5,"r"],[2,6,"r","2026-05-29T04:00:00+00:00"]]"#),
        play("version"),
        play("version batman"),
        play("version batman b"),
        play("version batman x"),
        play("version nosuch"),
        play("version batman").api("GET /patroni", 503, r#"{"state":"stopped","patroni":{"version":"1.2"}}"#),
        play("version batman").api("GET /patroni", 200, r#"{"server_version":90624}"#),
        play("version batman b")
            .with("members/b", r#"{"api_url":"http://127.0.0.1:1/patroni","conn_url":"postgres://h/p"}"#),
        play("version batman").without("members/a").with("members/b", r#"{"conn_url":"postgres://h/p"}"#),
        play("dsn batman"),
        play("dsn nosuch"),
        play("dsn batman").without("leader"),
        play("dsn batman -m b"),
        play("dsn batman --member x"),
        play("dsn batman -m b -r replica"),
        play("dsn batman").with("members/a", &member("a", json!({"conn_url": "postgres://[::1]:5433/postgres"}))),
        play("dsn batman").with("members/a", &member("a", json!({"conn_url": "postgres://Host.Example/postgres"}))),
    ]);
    for role in ["leader", "primary", "standby-leader", "replica", "standby", "any"] {
        plays.push(play(&format!("dsn -r {role} batman")));
        plays.push(
            play(&format!("dsn --role {role} batman"))
                .with("members/a", &member("a", json!({"role": "standby_leader"}))),
        );
    }
    plays
}

/// Options, configuration, errors in the arguments.
pub fn arguments() -> Vec<Play> {
    let mut plays: Vec<Play> = [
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
    .map(play)
    .to_vec();
    plays.extend([
        play("-c /nonexistent list"),
        play("--config-file DIR/nosuch.yml list"),
        play("list").env("PATRONICTL_CONFIG_FILE", "DIR/nosuch.yml"),
        play("list").env("PATRONICTL_CONFIG_FILE", "DIR/ctl.yml"),
        play("-c DIR/ctl.yml list -f tsv"),
        play("-c DIR/ctl.yml show-config"),
        play("-c DIR/ctl.yml history -f tsv"),
        play("-c DIR/ctl.yml dsn"),
        play("-c DIR/ctl.yml version"),
        play("-c DIR/ctl.yml topology"),
        play("-c DIR/ctl.yml pause"),
        play("-c DIR/ctl.yml edit-config -s ttl=21 --force"),
        play("-c DIR/ctl.yml failover --candidate b --force"),
        play("-c DIR/ctl.yml switchover --force"),
        play("-c DIR/ctl.yml demote-cluster"),
        play("-c DIR/ctl.yml promote-cluster"),
        play("-d foo://x list batman"),
        play("-d etcd3://127.0.0.1:ETCDPORT list batman"),
        play("list batman").env("PATRONI_ETCD3_HOST", ""),
        play("list batman").env("PATRONI_ETCD3_HOST", "").env("DCS_URL", "etcd3://127.0.0.1:ETCDPORT"),
        play("list batman").env("PATRONI_ETCD3_HOST", "").env("DCS_URL", "etcd3://127.0.0.1:ETCDPORT/nosuch"),
        play("list batman").env("PATRONI_NAMESPACE", "/nosuch"),
        play("list").env("PATRONI_SCOPE", "batman"),
        play("version").env("PATRONI_ETCD3_HOST", ""),
        play("list").env("XDG_CONFIG_HOME", "DIR/xdg"),
        play("list").env("HOME", "DIR/home"),
        play("list").env("HOME", "DIR/home").env("XDG_CONFIG_HOME", "DIR/nosuch"),
        play("-c DIR/folder list"),
        play("-c DIR/bad.yml list"),
        play("-c DIR/empty.yml list batman"),
        play("-c DIR/other.yml list"),
        play("-c DIR/other.yml -d etcd3://127.0.0.1:ETCDPORT/service list"),
        play("-c DIR/ctl.yml -c DIR/other.yml list"),
        play("list batman").env("PATRONI_CONFIGURATION", "{scope: batman, etcd3: {host: '127.0.0.1:ETCDPORT'}}"),
        // No cluster name is given.
        play("pause"),
        play("dsn"),
        play("history"),
        play("switchover"),
    ]);
    plays
}

/// restart, reload, reinit, flush.
pub fn members() -> Vec<Play> {
    let pending = || member("b", json!({"pending_restart": true}));
    let waiting = || member("b", json!({"scheduled_restart": {"schedule": "2099-01-01T00:00:00+00:00"}}));
    let paused = r#"{"pause":true}"#;
    vec![
        play("restart batman").answers("\ny\n\n"),
        play("restart batman").answers("now\nn\n"),
        play("restart batman").answers("now\nmaybe\nYES\n15.5\n"),
        play("restart batman").answers("soon\n"),
        play("restart batman").answers("2099-01-01T00:00\ny\n\n"),
        play("restart batman").answers("2099-01-01T00:00\nn\n").env("TZ", "Europe/Berlin"),
        play("restart batman"),
        play("restart batman --force"),
        play("restart batman b --force"),
        play("restart batman a b x --force"),
        play("restart batman x --force"),
        play("restart batman b -r leader --force"),
        play("restart batman -r leader --force"),
        play("restart batman -r primary --force"),
        play("restart batman -r standby-leader --force"),
        play("restart batman -r replica --force"),
        play("restart batman -r standby --force"),
        play("restart nosuch --force"),
        play("restart batman --pending --force"),
        play("restart batman --pending --force").with("members/b", &pending()),
        play("restart batman --pending").answers("now\ny\n\n"),
        play("restart batman --pending --scheduled 2099-01-01T00:00+00:00").answers("y\n\n"),
        play("restart batman --pending --scheduled 2099-01-01T00:00+00:00").answers("n\n"),
        play("restart batman b --any --force"),
        play("restart batman -r replica --any --force"),
        play("restart batman b --pg-version 10 --force"),
        play("restart batman b --pg-version 15.5 --force"),
        play("restart batman b --pg-version x").answers("\ny\n"),
        play("restart batman b --timeout 5min --force"),
        play("restart batman b --scheduled 2099-01-01T00:00:00.5+02:00 --force"),
        play("restart batman b --scheduled 2099-01-01T00:00 --force").with("members/b", &waiting()),
        play("restart batman b --scheduled 2099-01-01 --force"),
        play("restart batman b --scheduled now --force"),
        play("restart batman b --scheduled '' --force"),
        play("restart batman b --scheduled soon --force"),
        play("restart batman b --scheduled 2099-01-01T00:00 --force").with("config", paused),
        play("restart batman b --scheduled 2099-01-01T00:00 --force").api("POST /restart", 202, "restart scheduled"),
        play("restart batman b --force").api("POST /restart", 409, "x"),
        play("restart batman b --force").api("POST /restart", 503, "restart failed"),
        play("restart batman --force").api("POST /restart", 500, "a").api("POST /restart", 200, "b"),
        play("restart batman b --force")
            .with("members/b", r#"{"api_url":"http://127.0.0.1:1/patroni","conn_url":"postgres://h/p"}"#),
        play("reload batman").answers("y\n"),
        play("reload batman").answers("n\n"),
        play("reload batman"),
        play("reload batman --force"),
        play("reload batman b --force").with("config", r#"{"loop_wait":7}"#),
        play("reload batman b --force").with("config", "{}"),
        play("reload batman b --force").api("POST /reload", 200, "x"),
        play("reload batman b --force").api("POST /reload", 500, "x"),
        play("reload batman x --force"),
        play("reload batman -r replica --force"),
        play("reload nosuch --force"),
        play("reinit batman b").answers("y\n"),
        play("reinit batman b").answers("n\n"),
        play("reinit batman").answers("b\ny\n"),
        play("reinit batman").answers("x\n"),
        play("reinit batman").answers("\n"),
        play("reinit batman"),
        play("reinit batman --force"),
        play("reinit batman a --force"),
        play("reinit batman b --force --from-leader"),
        play("reinit batman b").answers("y\ny\n").api("POST /reinitialize", 503, "restart already in progress").api(
            "POST /reinitialize",
            200,
            "ok",
        ),
        play("reinit batman b").answers("y\nn\n").api("POST /reinitialize", 503, "restart already in progress"),
        play("reinit batman b --force").api("POST /reinitialize", 503, "restart already in progress"),
        play("reinit batman b --force --wait").api("GET /patroni", 200, r#"{"state":"creating replica"}"#).api(
            "GET /patroni",
            200,
            r#"{"state":"running"}"#,
        ),
        play("reinit nosuch b --force"),
        play("flush batman restart").answers("y\n"),
        play("flush batman restart").answers("n\n"),
        play("flush batman restart --force").with("members/b", &waiting()),
        play("flush batman b restart --force").with("members/b", &waiting()),
        play("flush batman b restart --force").with("members/b", &waiting()).api("DELETE /restart", 404, "no restarts"),
        play("flush batman -r leader restart --force"),
        play("flush batman x restart --force"),
        play("flush nosuch restart"),
        play("flush batman switchover"),
        play("flush batman switchover").with("failover", scheduled()),
        play("flush batman switchover").with("failover", scheduled()).api("DELETE /switchover", 404, "none"),
        play("flush batman switchover").with("failover", scheduled()).api("DELETE /switchover", 500, "a").api(
            "DELETE /switchover",
            200,
            "b",
        ),
        play("flush batman switchover --force").with("failover", scheduled()).api("DELETE /switchover", 500, "a"),
        play("flush batman switchover").with("failover", r#"{"leader":"a","member":"b"}"#),
        play("flush batman switchover")
            .with("failover", scheduled())
            .with("members/a", &member("a", json!({"api_url": "http://127.0.0.1:1/patroni"}))),
    ]
}

/// failover, switchover, pause, resume, demote-cluster, promote-cluster, remove.
pub fn cluster() -> Vec<Play> {
    let unreachable = member("a", json!({"role": "primary", "api_url": "http://127.0.0.1:1/patroni"}));
    let asynchronous =
        |p: Play| p.with("config", r#"{"synchronous_mode":true}"#).with("sync", r#"{"leader":"a","sync_standby":"c"}"#);
    let standby_leader = member("a", json!({"role": "standby_leader"}));
    vec![
        play("switchover batman").answers("\nb\n\ny\n"),
        play("switchover batman").answers("\n\n\ny\n"),
        play("switchover batman").answers("b\n"),
        play("switchover batman").answers("\nx\n"),
        play("switchover batman").answers("\na\n"),
        play("switchover batman").answers("\nb\n2099-01-01T00:00\ny\n"),
        play("switchover batman").answers("\nb\n2099-01-01T00:00\nn\n"),
        play("switchover batman").answers("\nb\nsoon\n"),
        play("switchover batman").answers("\nb\n\nn\n"),
        play("switchover batman"),
        play("switchover batman --force"),
        play("switchover batman --leader a --candidate b --force"),
        play("switchover batman --primary a --force"),
        play("switchover batman --leader b --force"),
        play("switchover batman --candidate a --force"),
        play("switchover batman --candidate x --force"),
        play("switchover batman --candidate b --scheduled 2099-01-01T00:00+01:00 --force").api(
            "POST /switchover",
            202,
            "Switchover scheduled",
        ),
        play("switchover batman --scheduled 2099-01-01T00:00 --force").env("TZ", "Europe/Berlin"),
        play("switchover batman --scheduled soon --force"),
        play("switchover batman --scheduled 2099-01-01T00:00 --force").with("config", r#"{"pause":true}"#),
        play("switchover batman --force").api("POST /switchover", 412, "leader name does not match"),
        play("switchover batman --force").api("POST /switchover", 503, "Switchover failed"),
        play("switchover batman --force").api("POST /switchover", 501, "Server does not support this operation"),
        play("switchover batman --force").without("leader"),
        play("switchover batman --force").without("members/b"),
        play("switchover batman --force").with("members/b", &member("b", json!({"tags": {"nofailover": true}}))),
        play("switchover batman").with("config", r#"{"standby_cluster":{"host":"h"}}"#).answers("\n\n\nn\n"),
        play("switchover nosuch --force"),
        play("switchover batman --force").with("members/a", &unreachable),
        play("switchover batman --candidate b --scheduled 2099-01-01T00:00 --force").with("members/a", &unreachable),
        play("switchover batman --force").reaction("POST /switchover", "leader", "b"),
        play("failover batman").answers("b\ny\n"),
        play("failover batman").answers("\n"),
        play("failover batman").answers("b\nn\n"),
        play("failover batman"),
        play("failover batman --force"),
        play("failover batman --candidate b --force"),
        play("failover batman --candidate a --force"),
        play("failover batman --candidate x --force"),
        play("failover batman --candidate b --force").without("leader"),
        play("failover batman --candidate b").without("leader").answers("y\n"),
        play("failover batman --candidate b --force").with("leader", "gone"),
        play("failover batman --candidate b --force").with("members/a", &unreachable),
        play("failover batman --candidate b --force").api("POST /failover", 503, "Failover failed"),
        asynchronous(play("failover batman --candidate b")).answers("y\ny\n"),
        asynchronous(play("failover batman --candidate b")).answers("n\n"),
        asynchronous(play("failover batman --candidate b --force")),
        play("pause batman"),
        play("resume batman"),
        play("pause batman").with("config", r#"{"pause":true}"#),
        play("resume batman").with("config", r#"{"pause":true}"#),
        play("pause batman").api("PATCH /config", 500, "x"),
        play("resume batman").with("config", r#"{"pause":true}"#).api("PATCH /config", 401, "no auth"),
        play("pause batman").with("members/a", &unreachable),
        play("pause batman").with("members/a", &unreachable).without("members/b"),
        play("pause nosuch"),
        play("pause --wait batman")
            .reaction("PATCH /config", "members/a", &member("a", json!({"role": "primary", "pause": true})))
            .reaction("PATCH /config", "members/b", &member("b", json!({"pause": true}))),
        play("resume --wait batman").with("config", r#"{"pause":true,"loop_wait":1}"#),
        play("pause --wait batman")
            .reaction("PATCH /config", "members/a", &member("a", json!({"role": "primary", "pause": true})))
            .reaction("PATCH /config", "members/b", &member("b", json!({"x": 1}))),
        play("demote-cluster batman --host h").answers("n\n"),
        play("demote-cluster batman --primary-slot-name s"),
        play("demote-cluster batman --host h --port 5433 --restore-command 'cp %f %p' --primary-slot-name s --force")
            .reaction("PATCH /config", "members/a", &standby_leader),
        play("demote-cluster batman --port 5433 --force").api("PATCH /config", 500, "x"),
        play("demote-cluster batman --host h --force").with("members/a", &standby_leader),
        play("demote-cluster batman --host h --force").without("leader"),
        play("promote-cluster batman"),
        play("promote-cluster batman").with("members/a", &standby_leader).answers("n\n"),
        play("promote-cluster batman").with("members/a", &standby_leader).answers("y\n").reaction(
            "PATCH /config",
            "members/a",
            &member("a", json!({"role": "primary"})),
        ),
        play("promote-cluster batman --force").without("leader"),
        play("remove batman").answers("batman\nYes I am aware\na\n"),
        play("remove batman").answers("x\n"),
        play("remove batman").answers("\nbatman\nyes\n"),
        play("remove batman").answers("batman\nYes I am aware\nb\n"),
        play("remove batman -f json").answers("batman\nYes I am aware\n").without("leader"),
        play("remove batman").answers("batman\n"),
        play("remove nosuch").answers("nosuch\nYes I am aware\n"),
        play("remove batman -f tsv"),
    ]
}

/// edit-config.
pub fn editing() -> Vec<Play> {
    vec![
        play("edit-config batman -s ttl=20").answers("y\n"),
        play("edit-config batman -s ttl=20").answers("n\n"),
        play("edit-config batman -s ttl=20"),
        play("edit-config batman -s ttl=20 --force"),
        play("edit-config batman -q -s ttl=20 --force"),
        play("edit-config batman -q -s ttl=20").answers("y\n"),
        play("edit-config batman -s ttl=30"),
        play("edit-config batman -q -s ttl=30"),
        play(
            "edit-config batman -s ttl= -s x.y.z=on -s l='[1, {a: b}]' -s s=text -s n=1.5 -s o=0o17 -s h=0x1f --force",
        ),
        play("edit-config batman -s ttl=null -s loop_wait=null --force"),
        play(
            "edit-config batman -s postgresql.parameters.a=null -s postgresql.parameters.max_connections=null --force",
        ),
        play("edit-config batman -p work_mem=8MB -p ' auto_explain.log_analyze=on' -p a=null --force"),
        play("edit-config batman -s postgresql.parameters.auto_explain.log_min_duration=5 --force"),
        play("edit-config batman -s ttl.x=1 --force"),
        play("edit-config batman -s ' ttl = 21 ' --force"),
        play("edit-config batman -s ttl --force"),
        play("edit-config batman -s '' --force"),
        play("edit-config batman -s 'a=[' --force"),
        play("edit-config batman -s -x=1 --force"),
        play("edit-config batman --apply DIR/patch.yml").answers("y\n"),
        play("edit-config batman --apply DIR/patch.yml -s ttl=22 --force"),
        play("edit-config batman --replace DIR/patch.yml --force"),
        play("edit-config batman --replace DIR/patch.yml --apply DIR/patch.yml -p b=1 --force"),
        play("edit-config batman --apply DIR/nosuch.yml --force"),
        play("edit-config batman --apply -").answers("ttl: 40\n"),
        play("edit-config batman --apply - --force").answers("ttl: 40\npostgresql: {parameters: {a: null}}\n"),
        play("edit-config batman --replace - --force").answers("ttl: 40\n"),
        play("edit-config batman --replace -").answers("ttl: 30\n"),
        play("edit-config batman --apply - --force").answers("ttl: [\n"),
        play("edit-config batman").env("EDITOR", "DIR/shorter").answers("y\n"),
        play("edit-config batman --force").env("EDITOR", "DIR/shorter"),
        play("edit-config batman").env("EDITOR", "DIR/fails"),
        play("edit-config batman").env("EDITOR", "true"),
        play("edit-config batman").env("EDITOR", "DIR/rival").answers("y\n"),
        play("edit-config batman").env("PATH", "/nonexistent"),
        play("edit-config batman -s x=1").without("config"),
        play("edit-config nosuch -s x=1"),
        play("edit-config batman -s comment='ä 漢 # x' --force"),
    ]
}
