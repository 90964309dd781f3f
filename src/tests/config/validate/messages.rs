//! Each rule of the table with its message.

use super::messages;
use serde_json::json;

/// Each row is a change and the messages that Patroni prints for it.
#[test]
fn each_rule_has_its_message() {
    for (change, wanted) in [
        (json!({"name": null}), vec!["name  is not defined."]),
        (json!({"scope": null, "name": 5}), vec!["name 5 is not a string", "scope  is not defined."]),
        (json!({"log": [1]}), vec!["log [1] is not a dictionary"]),
        (json!({"log": {"type": "json", "level": "INFO", "traceback_level": "debug", "mode": 511}}), vec![]),
        (json!({"log": {"level": "info"}}), vec!["log.level info didn't pass validation: Wrong value"]),
        (json!({"log": {"mode": 512}}), vec!["log.mode 512 didn't pass validation: Wrong value"]),
        (json!({"log": {"mode": "5"}}), vec!["log.mode 5 is not an integer"]),
        (json!({"log": {"mode": true}}), vec!["log.mode True didn't pass validation: Wrong value"]),
        (json!({"etcd3": null, "kubernetes": {"labels": {}, "retriable_http_codes": true}}), vec![]),
        (json!({"log": {"file_num": 1.5}}), vec!["log.file_num 1.5 is not an integer"]),
        (json!({"log": {"loggers": 1}}), vec!["log.loggers 1 is not a dictionary"]),
        (
            json!({"log": {"deduplicate_heartbeat_logs": "on"}}),
            vec!["log.deduplicate_heartbeat_logs on is not a boolean"],
        ),
        (
            json!({"log": {"format": []}}),
            vec!["log.format [] didn't pass validation: should contain at least one item"],
        ),
        (json!({"log": {"format": ["a", {"b": "c"}]}}), vec![]),
        (
            json!({"log": {"format": [{"b": "c", "d": "e"}]}}),
            vec![
                "log.format [{'b': 'c', 'd': 'e'}] didn't pass validation: each item should be a string or a dictionary \
             with string values",
            ],
        ),
        (json!({"log": {"format": 5}}), vec!["log.format 5 didn't pass validation: Should be a string or a list"]),
        (json!({"thread_pool_size": 4}), vec!["thread_pool_size 4 didn't pass validation: Wrong value"]),
        (json!({"thread_stack_size": 65_537}), vec!["thread_stack_size 65537 didn't pass validation: Wrong value"]),
        (json!({"thread_stack_size": 131_072}), vec![]),
        (json!({"thread_stack_size": "512kB"}), vec!["thread_stack_size 512kB is not an integer"]),
        (json!({"restapi": {"allowlist": []}}), vec!["restapi.allowlist [] is an empty list"]),
        (json!({"restapi": {"allowlist": ["a", 5]}}), vec!["restapi.allowlist.1 5 is not a string"]),
        (json!({"restapi": {"allowlist": "a"}}), vec!["restapi.allowlist a is not a list"]),
        (json!({"restapi": {"server_tokens": "Minimal", "certfile": "/c", "verify_client": "required"}}), vec![]),
        (
            json!({"restapi": {"verify_client": "Required"}}),
            vec!["restapi.verify_client Required didn't pass validation: Wrong value"],
        ),
        (
            json!({"restapi": {"authentication": {"username": "u"}}}),
            vec!["restapi.authentication.password  is not defined."],
        ),
        (
            json!({"restapi": {"authentication": {"username": "u", "password": 12}}}),
            vec!["restapi.authentication.password *** is not a string"],
        ),
        (
            json!({"restapi": {"connect_address": "localhost:8008"}}),
            vec![
                "restapi.connect_address localhost:8008 didn't pass validation: must not contain \"127.0.0.1\", \
             \"0.0.0.0\", \"*\", \"::1\", \"localhost\"",
            ],
        ),
        (
            json!({"restapi": {"connect_address": "a:b"}}),
            vec!["restapi.connect_address a:b didn't pass validation: contains a wrong value"],
        ),
        (
            json!({"restapi": {"listen": "nowhere:8008"}}),
            vec!["restapi.listen nowhere:8008 didn't pass validation: [Errno -2] Name or service not known"],
        ),
        (json!({"ctl": {"insecure": 1}}), vec!["ctl.insecure 1 is not a boolean"]),
        (json!({"bootstrap": {}}), vec!["bootstrap.dcs  is not defined."]),
        (
            json!({"bootstrap": {"dcs": {"ttl": 19, "loop_wait": "5", "retry_timeout": "x"}}}),
            vec![
                "bootstrap.dcs.ttl 19 didn't pass validation: Wrong value",
                "bootstrap.dcs.retry_timeout x didn't pass validation: Wrong value",
            ],
        ),
        (json!({"bootstrap": {"dcs": {"maximum_lag_on_syncnode": -1, "member_slots_ttl": "30min"}}}), vec![]),
        (json!({"bootstrap": {"dcs": {"synchronous_mode": "Quorum"}}}), vec![]),
        (
            json!({"bootstrap": {"dcs": {"synchronous_mode": "maybe", "synchronous_node_count": 0}}}),
            vec![
                "bootstrap.dcs.synchronous_mode maybe didn't pass validation: invalid value for synchronous_mode",
                "bootstrap.dcs.synchronous_node_count 0 didn't pass validation: Wrong value",
            ],
        ),
        (
            json!({"bootstrap": {"dcs": {"standby_cluster": {}}}}),
            vec![
                "bootstrap.dcs.standby_cluster.host  is not defined.",
                "bootstrap.dcs.standby_cluster.port  is not defined.",
                "bootstrap.dcs.standby_cluster.restore_command  is not defined.",
            ],
        ),
        (
            json!({"bootstrap": {"dcs": {"standby_cluster": {"port": 65_536}}}}),
            vec!["bootstrap.dcs.standby_cluster.port 65536 didn't pass validation: contains a wrong value"],
        ),
        (
            json!({"bootstrap": {"dcs": {"postgresql": {"parameters": {"max_connections": 262_144}}}}}),
            vec!["bootstrap.dcs.postgresql.parameters.max_connections 262144 didn't pass validation: Wrong value"],
        ),
        (
            json!({"bootstrap": {"dcs": {}, "initdb": ["a", {"b": "c"}, 5]}}),
            vec!["bootstrap.initdb.2 5 is not a string", "bootstrap.initdb.2 5 is not a dictionary"],
        ),
        (
            json!({"etcd3": null}),
            vec![
                "consul  is not defined.",
                "etcd  is not defined.",
                "etcd3  is not defined.",
                "exhibitor  is not defined.",
                "kubernetes  is not defined.",
                "raft  is not defined.",
                "zookeeper  is not defined.",
            ],
        ),
        (
            json!({"etcd3": {"host": "here:x"}}),
            vec!["etcd3.host here:x didn't pass validation: contains a wrong value"],
        ),
        (json!({"etcd3": {"hosts": []}}), vec!["etcd3.hosts [] is an empty list"]),
        (json!({"etcd3": {"hosts": 5}}), vec!["etcd3.hosts 5 is not a string", "etcd3.hosts 5 is not a list"]),
        (
            json!({"etcd3": {"hosts": "here:1, here:y"}}),
            vec!["etcd3.hosts here:1, here:y didn't pass validation: contains a wrong value"],
        ),
        (
            json!({"etcd3": null, "consul": {"url": "x", "port": true, "consistency": "stale"}}),
            vec!["consul.port True didn't pass validation: Wrong value"],
        ),
        (json!({"etcd3": null, "consul": {"url": "x", "token": 5}}), vec!["consul.token *** is not a string"]),
        (
            json!({"etcd3": null, "exhibitor": {"hosts": ["a"], "poll_interval": 0}}),
            vec!["exhibitor.port  is not defined.", "exhibitor.poll_interval 0 didn't pass validation: Wrong value"],
        ),
        (
            json!({"etcd3": null, "raft": {"self_addr": "127.0.0.1:1", "partner_addrs": "here:1"}}),
            vec![
                "raft.self_addr 127.0.0.1:1 didn't pass validation: must not contain \"127.0.0.1\", \"0.0.0.0\", \"*\", \
             \"::1\", \"localhost\"",
                "raft.partner_addrs here:1 is not an array",
            ],
        ),
        (
            json!({"etcd3": null, "zookeeper": {"hosts": ["here:1", 5]}}),
            vec!["zookeeper.hosts.1 5 didn't pass validation: is not a string"],
        ),
        (
            json!({"etcd3": null, "kubernetes": {"labels": {}, "pod_ip": "x", "retriable_http_codes": "x"}}),
            vec![
                "kubernetes.pod_ip x didn't pass validation: Is not a valid ipv4 address",
                "kubernetes.pod_ip x didn't pass validation: Is not a valid ipv6 address",
                "kubernetes.retriable_http_codes x is not an integer",
                "kubernetes.retriable_http_codes x is not a list",
            ],
        ),
        (
            json!({"etcd3": null, "kubernetes": {"labels": {"a": "b"}, "pod_ip": "::1", "retriable_http_codes": [500]}}),
            vec![],
        ),
        (
            json!({"etcd3": null, "kubernetes": {"labels": {}, "ports": [{"name": 5}]}}),
            vec![
                "kubernetes.ports.0.name {'name': 5} is not a string",
                "kubernetes.ports.0.port {'name': 5} is not defined.",
            ],
        ),
        (
            json!({"citus": {"group": 0, "database": "a", "databases": ["b"]}}),
            vec!["citus  Multiple of ('database', 'databases') provided"],
        ),
        (
            json!({"citus": {"group": -1}}),
            vec![
                "citus.database  is not defined.",
                "citus.databases  is not defined.",
                "citus.group -1 didn't pass validation: Wrong value",
            ],
        ),
        (
            json!({"postgresql": {"listen": "*,here:5"}}),
            vec!["postgresql.listen *,here:5 didn't pass validation: expecting '*' alone"],
        ),
        (
            json!({"postgresql": {"listen": "here,10.0.0.2:1"}}),
            vec!["postgresql.listen here,10.0.0.2:1 didn't pass validation: Port 1 is already in use."],
        ),
        (
            json!({"postgresql": {"authentication": {"superuser": "secret"}}}),
            vec!["postgresql.authentication.superuser *** is not a dictionary"],
        ),
        (
            json!({"postgresql": {"bin_name": {"pg_ctl": "nothing", "initdb": ""}}}),
            vec![
                "postgresql.bin_name.pg_ctl nothing didn't pass validation: does not contain 'nothing' in '$PATH'",
                "postgresql.bin_name.initdb  didn't pass validation: is an empty string",
                "postgresql.bin_dir  does not contain 'nothing' in '$PATH'",
            ],
        ),
        (
            json!({"postgresql": {"bin_dir": "/nowhere"}}),
            vec!["postgresql.bin_dir  Directory '/nowhere' does not exist."],
        ),
        (
            json!({"postgresql": {"pg_ctl_timeout": "60", "use_pg_rewind": "on"}}),
            vec!["postgresql.use_pg_rewind on is not a boolean"],
        ),
        (
            json!({"postgresql": {"parameters": {"unix_socket_directories": ["/tmp"]}}}),
            vec!["postgresql.parameters.unix_socket_directories ['/tmp'] is not a string"],
        ),
        (json!({"watchdog": {"mode": false, "safety_margin": -1}}), vec![]),
        (
            json!({"watchdog": {"mode": true, "safety_margin": -2}}),
            vec![
                "watchdog.mode True didn't pass validation: Wrong value",
                "watchdog.safety_margin -2 didn't pass validation: Wrong value",
            ],
        ),
        (
            json!({"watchdog": {"mode": 5}}),
            vec!["watchdog.mode 5 didn't pass validation: expected type is not a string"],
        ),
        (
            json!({"tags": {"nofailover": false, "failover_priority": 1, "nosync": 1}}),
            vec!["tags  Multiple of ('nofailover', 'failover_priority') provided", "tags.nosync 1 is not a boolean"],
        ),
        (json!({"tags": {"own": 1, "sync_priority": 0}}), vec![]),
    ] {
        assert_eq!(messages(&change), wanted, "{change}");
    }
}
