use super::*;
use simple_dns::ResourceRecord;
use simple_dns::rdata::SRV;

/// Builds the response to a query. Records are (priority, weight, target, port).
fn reply(query: &[u8], records: &[(u16, u16, &str, u16)], flags: PacketFlag, code: RCODE) -> Vec<u8> {
    let asked = Packet::parse(query).unwrap();
    let mut reply = Packet::new_reply(asked.id());
    reply.set_flags(flags | PacketFlag::RESPONSE);
    *reply.rcode_mut() = code;
    for (priority, weight, target, port) in records {
        let srv = SRV { priority: *priority, weight: *weight, port: *port, target: Name::new(target).unwrap() };
        let name = asked.questions[0].qname.clone();
        reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SRV(srv)));
    }
    reply.build_bytes_vec_compressed().unwrap()
}

#[test]
fn name_servers_are_read() {
    let text = "# nameserver 9.9.9.9\nsearch example.org\nnameserver 10.0.0.1\nnameserver\t::1 # own\nnameserver x\n";
    let servers: Vec<String> = servers_in(text).iter().map(ToString::to_string).collect();
    assert_eq!(servers, ["10.0.0.1:53", "[::1]:53"]);
    for (text, wanted) in [
        ("", "127.0.0.1:53"),
        ("search example.org\n", "127.0.0.1:53"),
        ("nameserver fe80::7%3", "[fe80::7%3]:53"),
        ("nameserver fe80::7%lo", "[fe80::7%1]:53"),
    ] {
        assert_eq!(servers_in(text).iter().map(ToString::to_string).collect::<Vec<_>>(), [wanted], "{text}");
    }
}

fn record(priority: u16, weight: u16, host: &str) -> Record {
    Record { priority, weight, host: host.to_owned(), port: 1 }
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

#[test]
fn responses_are_distinguished() {
    let query = query("_etcd-client._tcp.example.org", 77).unwrap();
    let records = [(10, 1, "c.example.org", 3), (5, 1, "b.example.org", 2), (5, 9, "a.example.org", 1)];
    let complete = reply(&query, &records, PacketFlag::empty(), RCODE::NoError);
    let wanted = records.map(|(priority, weight, host, port)| Record { port, ..record(priority, weight, host) });
    assert_eq!(parse_response(&complete, 77).unwrap(), Response::Records(wanted.to_vec()));
    // The target "." means that the service is not available.
    let none = reply(&query, &[(0, 0, ".", 0)], PacketFlag::empty(), RCODE::NoError);
    assert_eq!(parse_response(&none, 77).unwrap(), Response::Records(vec![]));
    assert_eq!(parse_response(&complete, 78).unwrap(), Response::Foreign);
    assert_eq!(parse_response(&query, 77).unwrap(), Response::Foreign);
    let cut = reply(&query, &[], PacketFlag::TRUNCATION, RCODE::NoError);
    assert_eq!(parse_response(&cut, 77).unwrap(), Response::Truncated);
    let none = reply(&query, &[], PacketFlag::empty(), RCODE::NameError);
    assert_eq!(parse_response(&none, 77).unwrap(), Response::Records(vec![]));
    assert!(parse_response(&reply(&query, &[], PacketFlag::empty(), RCODE::ServerFailure), 77).is_err());
    assert!(parse_response(b"no dns", 77).is_err());
    assert!(self::query(&format!("{}.org", "x".repeat(70)), 1).is_err());
}

proptest::proptest! {
    #[test]
    fn no_bytes_break_the_reader(bytes: Vec<u8>) {
        drop(parse_response(&bytes, 1));
    }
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
        server.send_to(b"noise is an error", client).await.unwrap();
        let (length_2, client) = server.recv_from(&mut buffer).await.unwrap();
        assert_eq!(length, length_2);
        let cut = reply(&buffer[..length], &[], PacketFlag::TRUNCATION, RCODE::NoError);
        server.send_to(&cut, client).await.unwrap();
        let (mut stream, _) = streams.accept().await.unwrap();
        let length = stream.read_u16().await.unwrap();
        stream.read_exact(&mut buffer[..usize::from(length)]).await.unwrap();
        let complete = reply(
            &buffer[..usize::from(length)],
            &[(1, 1, "etcd.example.org", 2379)],
            PacketFlag::empty(),
            RCODE::NoError,
        );
        let length = u16::try_from(complete.len()).unwrap();
        stream.write_all(&[&length.to_be_bytes()[..], &complete].concat()).await.unwrap();
    });
    let found = lookup("_etcd._tcp.example.org", &[unreachable.local_addr().unwrap(), address]).await.unwrap();
    assert_eq!(found, [("etcd.example.org".to_owned(), 2379)]);
    assert!(lookup("x.example.org", &[]).await.is_err());
}
