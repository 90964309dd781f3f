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
        let gaps = policy.gaps(hop(Transport::Tls).source, &[]);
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
    assert!(policy.gaps(hop(Transport::Tls).source, &[Network::parse("10.2.0.0/16").unwrap()]).is_empty());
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
