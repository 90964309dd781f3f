//! A stop of the primary while replication clients that are no members delay it.

use super::harness::{Cluster, NodeOptions, pg_bin, shell};
use serde_json::json;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

fn run(cluster: &Cluster, script: &str) -> String {
    let (code, text) = shell(&cluster.dir, &format!("PATH={}:$PATH; {script}", pg_bin().display()));
    assert_eq!(code, 0, "{script}: {text}");
    text.trim_end().to_owned()
}

/// Starts pg_receivewal and a logical client, which both follow the primary.
fn start_clients(cluster: &Cluster) {
    let ports = format!("{},{}", cluster.nodes[0].pg_port, cluster.nodes[1].pg_port);
    let primary = format!("host=127.0.0.1,127.0.0.1 port={ports} target_session_attrs=primary");
    run(
        cluster,
        &format!(
            "mkdir wal; pg_receivewal -d '{primary} user=replicator password=rep' -S files -D wal --synchronous \
             >files.log 2>&1 & echo $! >clients; \
             pg_recvlogical -d '{primary} user=postgres password=super dbname=postgres' -S changes --start -f changes \
             >changes.log 2>&1 & echo $! >>clients"
        ),
    );
}

#[apply(system_test)]
fn clients_with_permanent_slots_continue_on_the_next_primary() {
    let mut cluster = Cluster::new("service-stop");
    let logical = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
    let dcs = json!({"slots": {"changes": logical, "files": 0, "far": 0}, "primary_stop_client_timeout": 4,
        "postgresql": {"parameters": {"wal_level": "logical"}}});
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"dcs": dcs}})));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    let source = json!({"host": "127.0.0.1", "port": cluster.nodes[0].pg_port, "primary_slot_name": "far"});
    let options = json!({"scope": "far", "bootstrap": {"dcs": {"standby_cluster": source}}});
    let far = cluster.add(NodeOptions::new(2).with(options));
    let has = |cluster: &Cluster, node: usize, sql: &str, value: &str| {
        cluster.nodes[node].sql(sql).is_ok_and(|it| it == value)
    };
    cluster.nodes[0].sql("CREATE TABLE t (x int); CREATE TABLE bulk (pad text)").unwrap();
    cluster.wait("the copy of the logical slot", 90, || cluster.nodes[1].log().contains("changes is safe to be used"));
    start_clients(&cluster);
    let active = "SELECT count(*) FROM pg_replication_slots WHERE active AND NOT temporary";
    // This client keeps up. It exits with its connection.
    let port = cluster.nodes[0].pg_port;
    let current = format!("pg_receivewal -h 127.0.0.1 -p {port} -U replicator -D current --no-loop");
    run(&cluster, &format!("mkdir current; PGPASSWORD=rep PGAPPNAME=current {current} >current.log 2>&1 &"));
    cluster
        .wait("all clients", 60, || has(&cluster, 0, active, "4") && has(&cluster, far, "SELECT count(*) FROM t", "0"));

    let receiver = cluster.nodes[far].sql("SELECT pid FROM pg_stat_wal_receiver").unwrap();
    run(&cluster, &format!("echo {receiver} >>clients; xargs kill -STOP <clients"));
    // The bulk load fills the clients' sockets, and leaves WAL that is written but not flushed.
    let load = "INSERT INTO bulk SELECT repeat(chr(120), 500) FROM (SELECT generate_series(1, 500000)) AS numbers";
    run(&cluster, &format!("PGPASSWORD=super psql -h 127.0.0.1 -p {port} -U postgres -Xc '{load}' >load.log 2>&1 &"));
    cluster.wait("the load", 60, || has(&cluster, 0, "SELECT pg_relation_size('bulk') > 2e7", "t"));
    cluster.nodes[0].sql("SET synchronous_commit = off; INSERT INTO t VALUES (4711)").unwrap();
    let last = cluster.nodes[0].sql("SELECT pg_walfile_name(pg_switch_wal())").unwrap();
    assert_eq!(cluster.nodes[0].stop(), 0, "{}", cluster.logs());
    for slot in ["files", "far"] {
        assert!(cluster.nodes[0].log().contains(&format!("(slot \"{slot}\"): it has delayed")), "{}", cluster.logs());
    }
    assert!(!cluster.nodes[0].log().contains("client \"current\""), "{}", cluster.logs());
    assert!(!cluster.nodes[0].log().contains("It can miss"), "{}", cluster.logs());

    cluster.wait_other_leader(0, 60);
    let source = json!({"standby_cluster": {"port": cluster.nodes[1].pg_port}});
    assert_eq!(cluster.nodes[far].send("PATCH", "/config", &source).code, 200);
    run(&cluster, "xargs kill -CONT <clients");
    cluster.nodes[0].start();
    cluster.wait("a commit", 60, || cluster.nodes[1].sql("INSERT INTO t VALUES (1)").is_ok());
    for node in [0, 1, far] {
        cluster.wait("both rows", 90, || has(&cluster, node, "SELECT sum(DISTINCT x) FROM t", "4712"));
        assert!(!cluster.nodes[node].log().contains("pg_rewind exit code"), "{}", cluster.logs());
    }
    cluster.wait("the change", 90, || shell(&cluster.dir, "grep -q :4711 changes").0 == 0);
    cluster.wait("the new timeline", 90, || shell(&cluster.dir, "ls wal/00000002*.partial").0 == 0);
    run(&cluster, &format!("pg_waldump --path wal $(ls wal | head -1) {last} >/dev/null"));
    run(&cluster, "head -2 clients | xargs kill");
}

/// Streams WAL and replies to every keepalive, but confirms only complete segments. Returns with its connection.
fn stream_without_confirming(mut socket: UnixStream, start: u32) -> std::io::Result<()> {
    let message = |tag: &[u8], body: &[u8]| [tag, &u32::try_from(body.len() + 4).unwrap().to_be_bytes(), body].concat();
    socket.write_all(&message(b"", b"\0\x03\0\0user\0postgres\0replication\0database\0application_name\0vault\0\0"))?;
    socket.write_all(&message(b"Q", format!("START_REPLICATION 0/{start:X}\0").as_bytes()))?;
    loop {
        let mut head = [0; 5];
        socket.read_exact(&mut head)?;
        let mut body = vec![0; u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4];
        socket.read_exact(&mut body)?;
        if head[0] == b'd' && body[0] == b'k' {
            std::thread::sleep(std::time::Duration::from_millis(2));
            // The positions written, flushed and applied, the time, and no request for a reply.
            let reply = [b"r", &body[1..9], &u64::from(start).to_be_bytes(), &[0; 17]].concat();
            socket.write_all(&message(b"d", &reply))?;
        }
    }
}

#[apply(system_test)]
fn a_client_that_responds_but_never_confirms_does_not_hold_a_restart() {
    let mut cluster = Cluster::new("unconfirmed");
    cluster.add(NodeOptions::new(0).with(json!({"postgresql": {"parameters": {"wal_sender_timeout": "8s"}}})));
    let primary = &cluster.nodes[cluster.wait_leader(40)];
    let start = primary.sql("SELECT (pg_current_wal_lsn() - '0/0')::bigint >> 24 << 24").unwrap().parse().unwrap();
    let socket = UnixStream::connect(cluster.dir.join(format!(".s.PGSQL.{}", primary.pg_port))).unwrap();
    std::thread::spawn(move || stream_without_confirming(socket, start));
    cluster
        .wait("the client", 20, || primary.sql("SELECT state FROM pg_stat_replication").as_deref() == Ok("streaming"));
    let before = primary.postmaster();
    cluster.ctl(&["restart", "batman", "--force"]);
    cluster.wait("the restart", 60, || primary.postmaster() != before && primary.is_writable());
    assert!(primary.log().contains("\"vault\" (slot \"\"): it has not confirmed"), "{}", cluster.logs());
}
