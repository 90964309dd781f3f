use super::testing::{settings_with, with};
use crate::dcs::etcd3::EtcdSettings;
use serde_json::json;

#[test]
fn hosts_may_be_urls() {
    for (section, hosts, https) in [
        (json!({"host": "http://10.0.0.1:2379"}), "10.0.0.1:2379", false),
        (json!({"host": "https://[::1]/"}), "[::1]:2379", true),
        (json!({"hosts": "https://a:1,https://b", "port": 7}), "a:1 b:7", true),
        (json!({"hosts": ["a", "https://b"], "protocol": "https"}), "a:2379 b:2379", true),
    ] {
        let etcd = EtcdSettings::of(&settings_with(json!({"etcd3": section})).store);
        assert_eq!((etcd.hosts.join(" ").as_str(), etcd.https), (hosts, https), "{section}");
    }
}

#[test]
fn an_invalid_address_is_refused_with_its_key() {
    for (changes, key) in [
        (json!({"etcd3": {"host": "ftp://a:1"}}), "etcd3.host"),
        (json!({"etcd3": {"host": "http://a:1/v3"}}), "etcd3.host"),
        (json!({"etcd3": {"host": "http://u:p@a:1"}}), "etcd3.host"),
        (json!({"etcd3": {"host": "a:1,b:2"}}), "etcd3.host"),
        (json!({"etcd3": {"hosts": ["http://a", "https://b"]}}), "etcd3.hosts"),
        (json!({"etcd3": {"hosts": "http://a", "protocol": "https"}}), "etcd3.hosts"),
        (json!({"etcd3": {"hosts": ["a:1", "b c"]}}), "etcd3.hosts"),
        (json!({"etcd3": {"hosts": ["a:1", "b:0"]}}), "etcd3.hosts"),
        (json!({"etcd3": {"host": "bücher:2379"}}), "etcd3.host"),
        (json!({"etcd3": {"url": "http://a:1,b:2"}}), "etcd3.url"),
        (json!({"etcd3": null, "raft": {"self_addr": "http://a:1"}}), "raft.self_addr"),
        (json!({"etcd3": null, "raft": {"self_addr": "a:1", "partner_addrs": ["tcp://b:1"]}}), "raft.partner_addrs"),
    ] {
        let error = with(changes).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains(&format!("{key}: ")), "{key}: {error}");
    }
}

#[test]
fn a_revocation_or_a_second_password_that_has_no_effect_is_refused() {
    let raft = json!({"self_addr": "a:1", "password": "p", "revoked_keys": ["ab"]});
    for (changes, reason) in [
        (json!({"etcd3": null, "raft": raft}), "requires raft.cacert"),
        (json!({"restapi": {"alternate_password": "p"}}), "requires restapi.authentication"),
    ] {
        assert!(with(changes).is_err_and(|error| error.to_string().contains(reason)), "{reason}");
    }
}
