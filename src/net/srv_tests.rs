use super::*;
use simple_dns::{CLASS, Packet, PacketFlag, ResourceRecord, rdata};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;

/// Builds the response to a query. Records are (priority, weight, target, port).
fn reply(query: &[u8], records: &[(u16, u16, &str, u16)], flags: PacketFlag) -> Vec<u8> {
    let asked = Packet::parse(query).unwrap();
    assert!(asked.opt().is_none(), "the query uses EDNS");
    let mut reply = Packet::new_reply(asked.id());
    reply.set_flags(flags | PacketFlag::RESPONSE);
    reply.questions.clone_from(&asked.questions);
    for (priority, weight, target, port) in records {
        let target = simple_dns::Name::new(target).unwrap();
        let srv = rdata::SRV { priority: *priority, weight: *weight, port: *port, target };
        let name = asked.questions[0].qname.clone();
        reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, rdata::RData::SRV(srv)));
    }
    reply.build_bytes_vec_compressed().unwrap()
}

#[test]
fn only_the_name_servers_of_resolv_conf_matter() {
    let servers = |text| Vec::from_iter(servers_in(text).iter().map(|server| server.ip.to_string()));
    assert_eq!(
        servers("# nameserver 9.9.9.9\nsearch ~.\nnameserver 10.0.0.1\nnameserver\t::1 # own\n"),
        ["10.0.0.1", "::1"]
    );
    assert_eq!(servers("search example.org\n"), ["127.0.0.1"]);
}

fn record(priority: u16, weight: u16, host: &str) -> SRV {
    SRV::new(priority, weight, 1, host.parse().unwrap())
}

#[test]
fn priority_comes_before_weight_and_weight_is_a_share() {
    let records = vec![record(7, 9, "last"), record(5, 30, "much"), record(5, 10, "some"), record(5, 0, "rarely")];
    let mut random = fastrand::Rng::with_seed(1);
    let mut first = std::collections::BTreeMap::<String, u32>::new();
    for _ in 0..4100 {
        let order = in_order(records.clone(), &mut random);
        assert_eq!((order.len(), order[3].0.as_str()), (4, "last"));
        *first.entry(order[0].0.clone()).or_default() += 1;
    }
    let share = |name: &str| first.get(name).copied().unwrap_or(0);
    assert!((2800..3200).contains(&share("much")) && (900..1100).contains(&share("some")), "{first:?}");
    assert!((50..200).contains(&share("rarely")), "{first:?}");
    // With all weights 0, each record comes first sometimes.
    let equal = vec![record(1, 0, "a"), record(1, 0, "b")];
    let first: std::collections::BTreeSet<_> =
        (0..50).map(|_| in_order(equal.clone(), &mut random)[0].0.clone()).collect();
    assert_eq!(first.len(), 2);
}

#[tokio::test]
async fn an_unreachable_server_is_passed_over_and_a_long_response_comes_by_stream() {
    let unreachable = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    // Find a port that is free for both UDP and TCP.
    let (server, address, streams) = loop {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        if let Ok(streams) = tokio::net::TcpListener::bind(address).await {
            break (server, address, streams);
        }
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        let (length, client) = server.recv_from(&mut buffer).await.unwrap();
        let cut = reply(&buffer[..length], &[], PacketFlag::TRUNCATION);
        server.send_to(&cut, client).await.unwrap();
        let (mut stream, _) = streams.accept().await.unwrap();
        let length = stream.read_u16().await.unwrap();
        stream.read_exact(&mut buffer[..usize::from(length)]).await.unwrap();
        let complete = reply(
            &buffer[..usize::from(length)],
            &[(1, 1, "etcd.example.org", 2379), (0, 0, ".", 0)],
            PacketFlag::empty(),
        );
        let length = u16::try_from(complete.len()).unwrap();
        stream.write_all(&[&length.to_be_bytes()[..], &complete].concat()).await.unwrap();
    });
    let found =
        lookup("_etcd._tcp.example.org", &[unreachable.local_addr().unwrap(), address].map(server_at)).await.unwrap();
    assert_eq!(found, [("etcd.example.org".to_owned(), 2379)]);
    assert!(lookup("x.example.org", &[]).await.is_err());
}
