//! The client 10.1.0.9 reaches the server 10.0.0.2 through the proxy of 10.0.0.1.

use super::*;
use proptest::prelude::*;

const APP: Login<'_> = Login { user: "app", database: Some("shop") };
const INIT: &str = "hostssl replication r all cert map=patroni_members; hostssl all r,w all cert map=patroni_members";

fn hop(transport: Transport) -> Hop {
    Hop { client: [10, 1, 0, 9].into(), source: [10, 0, 0, 1].into(), server: [10, 0, 0, 2].into(), transport }
}

fn policy(lines: &str, unlisted: Unlisted) -> Policy {
    let text = lines.replace("INIT", INIT).replace("CLIENT", "10.1.0.9/32").replace("PROXY", "10.0.0.1/32");
    let Hop { source, server, .. } = hop(Transport::Plain);
    Policy::new(rules(&text.replace(';', "\n")).unwrap(), unlisted, &[source, server].into())
}

#[test]
fn clients_get_what_their_own_address_would_get() {
    // Whether `app` passes without TLS, whether a client with TLS passes, and the rule that is reported.
    for (lines, plain, tls, reported) in [
        ("INIT; host all all all md5", true, true, ""),
        ("INIT; host all all CLIENT reject; host all all all md5", false, false, ""),
        ("INIT; host all all 10.0.0.0/24 md5", false, false, ""),
        ("hostssl all all 10.1.0.0 255.255.0.0 reject; host all all all md5", true, false, ""),
        ("host all all PROXY md5; host all all CLIENT scram-sha-256", true, true, ""),
        ("host all all PROXY md5; host all all 10.2.0.1/32 md5", false, false, ""),
        ("hostssl all all CLIENT md5 clientcert=verify-full; host all all all md5", true, false, ""),
        ("host all all all trust", true, true, ""),
        ("host all all 127.0.0.1/32 trust; host all all all md5", true, true, ""),
        ("host all all 10.0.0.0/24 trust; host all all all md5", false, false, "24 trust\" needs no"),
        ("host replication all PROXY trust; host all all all md5", true, false, "32 trust\" needs no"),
        ("host all +admins samenet trust; host all all all md5", false, false, "samenet trust\" needs no"),
        ("host all all all ident", false, false, "ident\" needs no"),
        ("host shop app CLIENT reject; host all all all md5", false, true, "reject\" does not hold"),
        ("host \"all\" all CLIENT reject; host all all all md5", true, true, "TLS hides"),
        ("host all +staff CLIENT reject; host all all all md5", true, true, "only the server"),
        ("host all postgres PROXY md5; host all app all md5", true, true, "also admits other addresses"),
        // Only members are admitted.
        ("INIT; host all all PROXY md5; host all all 10.0.0.2/32 md5; host all all ::1/128 trust", true, true, ""),
        ("host all all PROXY md5; host all,replication all 10.0.0.3/32 md5; host all all all reject", true, true, ""),
        ("host all all CLIENT reject; host all all PROXY md5", false, false, ""),
        ("host all all PROXY trust", false, false, "needs no password"),
    ] {
        let policy = policy(lines, Unlisted::Auto);
        assert_eq!(policy.check(hop(Transport::Plain), Some(APP)).is_ok(), plain, "{lines}");
        assert_eq!(policy.check(hop(Transport::Tls), None).is_ok(), tls, "{lines}");
        let gaps = policy.gaps(hop(Transport::Tls).source, &[], |_| true);
        assert_eq!(gaps.len(), usize::from(!reported.is_empty()), "{lines}: {gaps:?}");
        assert!(gaps.iter().all(|gap| gap.text.contains(reported)), "{lines}: {gaps:?}");
    }
}

#[test]
fn the_operator_decides_on_unlisted_clients() {
    let check = |lines, unlisted| policy(lines, unlisted).check(hop(Transport::Tls), None);
    assert_eq!(check("host all all 10.0.0.0/24 md5", Unlisted::Admit), Ok(()));
    assert_eq!(check("host all all PROXY md5", Unlisted::Refuse), Err(Refusal::Unlisted));
    assert!(check("host all all 10.0.0.0/24 trust", Unlisted::Admit).is_err());
    let policy = policy("host shop app CLIENT reject; host all all all md5", Unlisted::Auto);
    assert!(policy.gaps(hop(Transport::Tls).source, &[Network::parse("10.2.0.0/16").unwrap()], |_| true).is_empty());
}

#[test]
fn the_syntax_is_that_of_postgresql() {
    let text =
        "# note\nlocal all all peer\nhost a, \"b #\"\"\",sameuser \\\n \"+u\" fd00::/8 ldap ldapbindpasswd=\"x y\" # z";
    let [rule] = rules(text).unwrap().try_into().unwrap();
    assert_eq!(rule.databases, [Name::Is("a".into()), Name::Is("b #\"".into()), Name::SameUser]);
    assert_eq!((rule.users, rule.options), (vec![Name::Is("+u".into())], vec!["ldapbindpasswd=x y".to_owned()]));
    assert!(rule.text.ends_with("fd00::/8 ldap"));
    for line in ["host all all md5", "host all all 10.0.0.1 md5", "hots all all all md5", "host all all all md5 x"] {
        assert_eq!(entries(line), Err("line 1 is not a valid rule".to_owned()), "{line}");
    }
    let contains = |network, address: &str| Network::parse(network).unwrap().contains(address.parse().unwrap());
    assert!(contains("10.0.0.7/24", "::ffff:10.0.0.9") && contains("0.0.0.0/0", "1.2.3.4") && contains("::1", "::1"));
    assert!(!contains("::/0", "1.2.3.4") && Network::parse("10.0.0.0/33").is_none());
}

proptest! {
    #[test]
    fn no_login_inside_tls_gains_trust(
        lines in "(host (all|a|b|sameuser|replication) (all|a|b) (all|CLIENT|PROXY) (trust|md5|reject);){1,6}",
    ) {
        let (policy, hop) = (policy(&lines, Unlisted::Admit), hop(Transport::Tls));
        let passes = policy.check(hop, None).is_ok();
        for user in ["a", "b", "c"] {
            for database in [None, Some("a"), Some("b"), Some("c"), Some("d")] {
                let trusts = |client| policy.may_trust(Hop { client, ..hop }, Some(Login { user, database }));
                prop_assert!(!passes || !trusts(hop.source) || trusts(hop.client));
            }
        }
    }
}

#[test]
fn a_password_is_enough_only_where_every_possible_rule_agrees() {
    let [client, source] = ["10.0.0.9", "10.0.0.1"].map(|address| address.parse().unwrap());
    let hop = Hop { client, source, server: source, transport: Transport::Tls };
    for (first, unlisted, is_admitted) in [
        ("hostssl all all 10.0.0.9/32 md5", Unlisted::Refuse, true),
        ("hostssl all all 10.0.0.9/32 md5 clientcert=verify-ca", Unlisted::Admit, false),
        ("hostnossl all all all md5", Unlisted::Refuse, false),
        ("host all +staff all md5", Unlisted::Refuse, false),
        ("host all all samenet reject", Unlisted::Admit, false),
        ("host all app 10.0.0.1/32 reject", Unlisted::Admit, false),
        ("", Unlisted::Auto, true),
    ] {
        let rules = rules(&format!("{first}\nhost all all 10.0.0.1/32 md5\nhost all all all reject")).unwrap();
        let result = Policy::new(rules, unlisted, &[source].into())
            .check_password(hop, Login { user: "app", database: Some("shop") });
        assert_eq!(result.is_ok(), is_admitted, "{first}");
    }
}

#[test]
fn strict_refuses_whoever_could_evade_a_rule() {
    for (lines, passes) in [
        ("INIT; hostssl all all all scram-sha-256", true),
        ("INIT; hostssl all +staff all scram-sha-256", true),
        ("host all all PROXY scram-sha-256; host all all CLIENT md5", true),
        ("host all all PROXY md5; host all all CLIENT scram-sha-256", false),
        ("host shop app CLIENT reject; host all all all md5", false),
        ("host all postgres PROXY md5; host all app all md5", false),
        ("host all all samehost trust; host all all all md5", false),
        ("host all all PROXY md5", false),
    ] {
        let check = |unlisted| policy(lines, unlisted).check(hop(Transport::Tls), None).is_ok();
        assert_eq!([check(Unlisted::Strict), check(Unlisted::Auto)], [passes, true], "{lines}");
    }
}

#[test]
fn the_report_of_version_0_2_is_read() {
    let written = r#"{"rules":[{"text":"hostssl all +staff all md5","transports":["Tls"],"databases":["All"],
        "users":["Pattern"],"address":"All","method":"md5","options":[]}],"admits_unlisted":false}"#;
    let policies = [serde_json::from_str(written).unwrap(), policy("hostssl all +staff all md5", Unlisted::Auto)];
    let admitted = policies.map(|mut policy| {
        policy.resolve_groups("app", &["staff".to_owned()].into());
        policy.check_password(hop(Transport::Tls), APP).is_ok()
    });
    assert_eq!(admitted, [false, true]);
}

async fn review(before: &str, after: &str, unlisted: Unlisted) -> Result<String, String> {
    let [before, after] =
        [before, after].map(|it| serde_json::json!({"postgresql": {"pg_hba": Vec::from_iter(it.split(';'))}}));
    let mut change = Change::between(
        before.as_object().unwrap(),
        after.as_object().unwrap(),
        Some(crate::types::PgVersion(160_000)),
    )?
    .unwrap();
    change.resolve(["10.0.0.1".to_owned()].into(), async |host| Some(vec![host.parse().ok()?])).await;
    let Review { effects, gaps } = change.review(unlisted)?;
    Ok(effects.into_iter().chain(gaps.into_iter().map(|gap| gap.text)).collect::<Vec<_>>().join("\n"))
}

#[tokio::test]
async fn an_edit_names_who_gains_and_loses_access() {
    const MEMBER: &str = "hostssl all all 10.0.0.1/32 md5";
    const EVERYBODY: &str = "hostssl all all all md5";
    let with_host = format!("{MEMBER}; hostssl all all 10.0.0.5/32 md5; host all all all reject");
    assert!(review(&with_host, MEMBER, Unlisted::Auto).await.unwrap_err().contains("begin to admit all other"));
    let removed = review(&with_host, MEMBER, Unlisted::Strict).await.unwrap();
    assert_eq!(removed, "pg_hba: all users from 10.0.0.5/32 will lose access");
    for (before, after, expected) in [
        (
            MEMBER,
            with_host.as_str(),
            "all other addresses will lose access through the proxy\na rule names other hosts",
        ),
        (EVERYBODY, MEMBER, "the proxy admits addresses that the server refuses"),
        (
            EVERYBODY,
            "hostssl all all 10.1.0.0/16 md5",
            "all users from 10.1.0.0/16 can log in directly, but not through",
        ),
        ("host a +b all md5", "host a +b,c all md5", "c (database a) from all other addresses will gain access"),
    ] {
        let text = review(before, after, Unlisted::Auto).await.unwrap();
        assert!(text.contains(expected), "{text}");
    }
    let is_named = |lines| policy(lines, Unlisted::Auto).unrecognized(hop(Transport::Tls).source).is_some();
    assert_eq!(
        ["host all all 10.0.0.0/24 md5", &with_host, MEMBER, EVERYBODY].map(is_named),
        [true, true, false, false]
    );
}

#[tokio::test]
async fn an_invalid_line_is_refused() {
    let invalid = "host all all 10.1.0.0/33 md5; host all all 10.0.0.256/32 md5; host all all db/24 md5; local all all all md5; \
        local all all scram; host all all all cert; host all all all md5 map=a; host all all all peer; host all; \
        hostssl all all all md5 clientcert=1; host all all all ldap; local all all ldap ldapsever=a ldapprefix=b; \
        host all all 10.0.0 md5; host all all 10.0.0.08/32 md5; host all all 10.1.65536/32 md5; host all all all sspi; \
        host all all all ldap ldapbasedn=a ldapsearchattribute=b ldapsearchfilter=c; \
        host all all all ldap ldapprefix=a ldapport=ldaps; host all all all oauth issuer=a scope=b";
    for line in invalid.split(';') {
        assert!(
            review("", &format!("# a;{line}"), Unlisted::Strict).await.unwrap_err().contains("line 2 is"),
            "{line}"
        );
    }
    let valid = "host all all 10.1/16 md5; local all all peer map=a; hostssl all all ::/0 md5 clientcert=verify-ca; include a; \
        host all @users samenet ldap ldapserver=a ldapprefix=b; host all all 10.0.0.0 255.0.0.0 md5";
    review("", valid, Unlisted::Strict).await.unwrap();
    let suits_13 = |line| parse::validate("", line, Some(crate::types::PgVersion(130_000))).is_ok();
    assert!(suits_13("hostssl all all all md5 clientcert=1") && !suits_13("include a"));
}

#[tokio::test]
async fn an_unchanged_line_blocks_no_edit_and_hides_no_effect() {
    let kept = "host all all 10.0.0.1/32 md5; host all all 10.0.0.1/32 method-of-a-fork";
    let longer = format!("host all all 10.0.0.5/32 md5;{kept}");
    assert!(review(kept, &longer, Unlisted::Strict).await.unwrap().contains("10.0.0.5/32 will gain"));
    assert!(review(&longer, kept, Unlisted::Auto).await.unwrap_err().contains("begin to admit"));
    assert!(review(kept, &format!("{kept};host all"), Unlisted::Strict).await.unwrap_err().contains("line 3 is"));
}

#[test]
fn addresses_are_read_as_by_the_c_library() {
    for (written, meant) in [
        ("192.168.001.000 255.255.255.000", "192.168.1.0/24"),
        ("010.0.0.010/32", "8.0.0.8/32"),
        ("10.258/32", "10.0.1.2/32"),
        ("0XA.1.0 0xffff0000", "10.1.0.0/16"),
        ("0/0", "0.0.0.0/0"),
        ("fe80::1%1 ffff::", "fe80::/16"),
    ] {
        let line = format!("host all all {written} md5");
        assert_eq!(parse::validate("", &line, None), Ok(()), "{line}");
        assert_eq!(rules(&line).unwrap()[0].address, Address::Network(Network::parse(meant).unwrap()), "{line}");
    }
}

#[test]
fn a_fallback_to_clear_text_is_reported_with_rules_that_end_it() {
    let lines = "INIT; host replication rep 10.0.0.0/29 md5; host all all 10.0.0.0/8 md5";
    let advice = |lines: &str, unlisted| {
        let gaps = policy(lines, unlisted).differences(unlisted, hop(Transport::Tls).source, &[]);
        gaps.into_iter().find(|gap| gap.danger == Some(Danger::Unencrypted))?.advice
    };
    assert_eq!(advice(lines, Unlisted::Auto), None);
    for rule in ["hostssl replication rep 10.0.0.0/8 md5", "hostnossl all all 10.0.0.0/8 reject"] {
        assert!(advice(lines, Unlisted::Strict).unwrap().contains(rule));
        assert_eq!(advice(&format!("{rule};{lines}"), Unlisted::Strict), None);
    }
    assert!(advice(&format!("hostssl all a all md5; host all a all reject;{lines}"), Unlisted::Strict).is_some());
}

#[test]
fn a_stricter_setting_names_who_loses_access() {
    let lines = "hostssl all app CLIENT md5; hostssl all all 10.0.0.0/29 md5";
    let policies = [Unlisted::Auto, Unlisted::Strict].map(|unlisted| policy(lines, unlisted));
    let effects = effects_of_setting(policies.each_ref(), &[hop(Transport::Tls).source].into(), &[]);
    assert_eq!(Vec::from_iter(effects), ["pg_hba: all users from 10.1.0.9/32 will lose access through the proxy"]);
}

#[tokio::test]
async fn a_long_file_is_reviewed_without_pairing_all_names() {
    let lines = (0..100).map(|n| format!("host d{n} all 10.0.0.0/8 md5; host all u{n} 10.0.0.0/8 md5;"));
    let lines: String = lines.collect();
    assert!(logins::logins(policy(&lines, Unlisted::Auto).rules.iter(), |_| Some(())).len() < 500);
    let rules = ["host d1 all all reject", "host all u1 all md5"];
    let [before, after] = [rules, [rules[1], rules[0]]].map(|first| format!("{};{lines}", first.join(";")));
    let text = review(&before, &after, Unlisted::Auto).await.unwrap();
    assert!(text.contains("pg_hba: u1 (database d1) from 10.0.0.0/8 will gain access"), "{text}");
    assert!(review(&lines, "host all all 10.0.0.1/32 md5", Unlisted::Auto).await.is_err());
}

#[test]
fn a_new_password_for_the_agents_login_is_a_warning() {
    for (before, after, warns) in [
        ("local all all peer", "local all app peer; local all all md5", true),
        ("local all all peer", "local postgres postgres peer; local all all md5", false),
        ("local all all peer", "local shop all md5; host all all all md5", false),
        ("local all all md5", "local all all scram-sha-256", false),
    ] {
        let [old, new] =
            [before, after].map(|it| serde_json::json!({"postgresql": {"pg_hba": Vec::from_iter(it.split(';'))}}));
        let warning = Change::agent_lockout(old.as_object().unwrap(), new.as_object().unwrap(), "postgres");
        assert_eq!(warning.is_some(), warns, "{after}");
    }
}
