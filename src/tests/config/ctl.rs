//! The configuration of patronictl.

use super::testing::variables;
use crate::config::{ConfigError, CtlConfig};
use crate::dcs::consul::ConsulSettings;
use crate::dcs::etcd3::EtcdSettings;
use crate::dcs::raft::RaftSettings;
use std::fs;

#[test]
fn patronictl_needs_little() {
    let ctl = CtlConfig::load(None, variables(&[("PATRONI_ETCD3_HOST", "h")]), None, crate::dcs::STORES).unwrap();
    assert_eq!((ctl.scope, ctl.namespace.as_str()), (None, "service"));
    assert_eq!(EtcdSettings::of(&ctl.store.unwrap()).hosts, ["h:2379"]);
    let ctl = CtlConfig::load(None, vec![], None, crate::dcs::STORES).unwrap();
    assert!(matches!(ctl.store, Err(ConfigError::NoStore)));
    let missing = std::path::Path::new("/nonexistent/ctl.yml");
    let error = CtlConfig::load(Some(missing), vec![], None, crate::dcs::STORES).unwrap_err().to_string();
    assert!(error.starts_with("Provided config file /nonexistent/ctl.yml not existing or no read rights."), "{error}");
}

#[test]
fn patronictl_reads_its_own_file_and_the_store_of_its_url() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join(".config/patroni");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("patronictl.yaml"), "scope: s\nnamespace: /n\netcd3: {host: a}\nrestapi: {cafile: /ca}\n")
        .unwrap();
    let environment = variables(&[("HOME", home.path().to_str().unwrap())]);
    let ctl = CtlConfig::load(None, environment.clone(), None, crate::dcs::STORES).unwrap();
    assert_eq!((ctl.scope.as_deref(), ctl.namespace.as_str()), (Some("s"), "/n"));
    assert_eq!(ctl.ctl.cacert.as_deref(), Some("/ca".as_ref()));
    for (url, hosts, namespace) in [
        ("etcd3://b:1/ns", "b:1", "/ns"),
        ("etcd3://", "localhost:2379", "/n"),
        ("etcd3://[::1]:5/", "[::1]:5", "/n"),
        ("etcd3://A:2379,B:1/", "A:2379 B:1", "/n"),
        ("etcd3://a,[::1],b:1", "a:2379 [::1]:2379 b:1", "/n"),
        ("b:2379", "b:2379", "/n"),
        ("b", "b:2379", "/n"),
        ("etcd:2379", "etcd:2379", "/n"),
        ("a:2379,b:2379", "a:2379 b:2379", "/n"),
    ] {
        let ctl = CtlConfig::load(None, environment.clone(), Some(url), crate::dcs::STORES).unwrap();
        let etcd = EtcdSettings::of(&ctl.store.unwrap());
        assert_eq!((etcd.hosts.join(" ").as_str(), ctl.namespace.as_str()), (hosts, namespace));
    }
    let error = CtlConfig::load(None, environment.clone(), Some("redis://x"), crate::dcs::STORES).unwrap_err();
    assert_eq!(error.to_string(), "Unknown dcs scheme: redis");
    let error = CtlConfig::load(None, environment.clone(), Some("etcd3:a:1"), crate::dcs::STORES).unwrap_err();
    assert_eq!(error.to_string(), "Unknown dcs scheme: etcd3:a:1; write etcd3://a:1");
    for wrong in ["etcd3://a:x", "etcd3://a b", "http://a:2379"] {
        assert!(CtlConfig::load(None, environment.clone(), Some(wrong), crate::dcs::STORES).is_err(), "{wrong}");
    }
    // The URL may list all nodes of the embedded store.
    let ctl = CtlConfig::load(None, environment.clone(), Some("raft://a:1,b"), crate::dcs::STORES).unwrap();
    let raft = RaftSettings::of(&ctl.store.unwrap());
    assert_eq!(raft.partner_addrs, ["a:1", "b:2222"]);
    let ctl = CtlConfig::load(None, environment, Some("localhost:8500"), crate::dcs::STORES).unwrap();
    assert_eq!(ConsulSettings::of(&ctl.store.unwrap()).url, "http://localhost:8500");
}
