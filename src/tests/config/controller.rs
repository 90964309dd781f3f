use crate::config::*;
use crate::dcs::raft;

fn load(text: &str) -> Result<ControllerConfig, ConfigError> {
    ControllerConfig::load(None, [("PATRONI_CONFIGURATION".to_owned(), text.to_owned())], &raft::KIND)
}

#[test]
fn a_raft_section_is_enough() {
    let config = load("raft: {self_addr: 'a:1', partner_addrs: ['b:1', 'a:1', 'c:1']}\nlog: {level: DEBUG}").unwrap();
    let raft = raft::RaftSettings::of(&config.store);
    assert_eq!((raft.self_addr.as_deref(), config.log.level.as_str()), (Some("a:1"), "DEBUG"));
    assert_eq!(raft.partner_addrs, ["b:1", "c:1"]);
}

#[test]
fn without_an_address_there_is_no_node() {
    for text in ["scope: x", "raft: {partner_addrs: ['b:1']}", "raft: {self_addr: here}"] {
        let error = load(text).unwrap_err().to_string();
        assert!(error.contains("raft") && error.contains("self_addr"), "{text}: {error}");
    }
}
