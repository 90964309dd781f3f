//! Looks up DNS SRV records.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// UDP datagrams can get lost, so each server is queried twice.
const TRIES: usize = 2;
/// The timeout of one attempt.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Large enough for any UDP response, because the query does not use EDNS.
const DATAGRAM: usize = 4096;

/// Reads this machine's name servers from `resolv.conf`.
///
/// # Errors
/// The file exists but cannot be read.
pub fn name_servers() -> io::Result<Vec<SocketAddr>> {
    match std::fs::read_to_string(RESOLV_CONF) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(servers_in("")),
        text => Ok(servers_in(&text?)),
    }
}

/// Without a `nameserver` line, the local server is used (resolv.conf(5)).
fn servers_in(text: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        address(words.next().filter(|word| *word == "nameserver").and_then(|_| words.next())?)
    };
    let named: Vec<SocketAddr> = text.lines().filter_map(server).collect();
    if named.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { named }
}

/// Parses an address with an optional zone (`fe80::1%eth0`).
fn address(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, PORT));
    };
    let index = || std::fs::read_to_string(format!("/sys/class/net/{interface}/ifindex")).ok()?.trim().parse().ok();
    let scope: u32 = interface.parse().ok().or_else(index)?;
    Some(SocketAddrV6::new(address.parse::<Ipv6Addr>().ok()?, PORT, 0, scope).into())
}

/// Returns the host and port of each record, in the order in which they should be tried. Uses the first server that
/// responds, and waits at most 2 s for each.
///
/// # Errors
/// No server responds.
pub async fn lookup(name: &str, servers: &[SocketAddr]) -> io::Result<Vec<(String, u16)>> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no name server is configured");
    for server in servers {
        for _ in 0..TRIES {
            let asked = tokio::time::timeout(TIMEOUT, ask(name, *server)).await;
            match asked.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("{server} timed out"))))
            {
                Ok(found) => return Ok(in_order(found, &mut fastrand::Rng::new())),
                Err(error) => last = error,
            }
        }
    }
    Err(last)
}

/// Orders by priority, lowest first, and within a priority by weighted random selection (RFC 2782).
fn in_order(mut records: Vec<Record>, random: &mut fastrand::Rng) -> Vec<(String, u16)> {
    random.shuffle(&mut records);
    // Records with weight 0 go first, which gives them a very small chance of being selected.
    records.sort_by_key(|record| (record.priority, record.weight > 0));
    let mut ordered = Vec::with_capacity(records.len());
    while let Some(priority) = records.first().map(|record| record.priority) {
        let equal = || records.iter().take_while(|record| record.priority == priority);
        let mut drawn = random.u32(0..=equal().map(|record| u32::from(record.weight)).sum());
        let chosen = equal().position(|record| {
            let reached = drawn <= u32::from(record.weight);
            drawn = drawn.saturating_sub(u32::from(record.weight));
            reached
        });
        let Record { host, port, .. } = records.remove(chosen.unwrap_or(0));
        ordered.push((host, port));
    }
    ordered
}

async fn ask(name: &str, server: SocketAddr) -> io::Result<Vec<Record>> {
    let id = fastrand::u16(..);
    let query = query(name, id)?;
    let here: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(here).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut buffer = vec![0; DATAGRAM];
    loop {
        let length = socket.recv(&mut buffer).await?;
        match parse_response(buffer.get(..length).unwrap_or_default(), id)? {
            Response::Records(found) => return Ok(found),
            Response::Truncated => return ask_by_stream(&query, id, server).await,
            Response::Foreign => {}
        }
    }
}

async fn ask_by_stream(query: &[u8], id: u16, server: SocketAddr) -> io::Result<Vec<Record>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(length)];
    stream.read_exact(&mut buffer).await?;
    match parse_response(&buffer, id)? {
        Response::Records(found) => Ok(found),
        Response::Truncated | Response::Foreign => Err(io::Error::other("no valid response to the query")),
    }
}

fn query(name: &str, id: u16) -> io::Result<Vec<u8>> {
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let name =
        Name::new(name).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{name}: {error}")))?;
    packet.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec().map_err(|error| io::Error::other(error.to_string()))
}

#[derive(Clone, Debug, PartialEq)]
struct Record {
    priority: u16,
    weight: u16,
    host: String,
    port: u16,
}

#[derive(Debug, PartialEq)]
enum Response {
    Records(Vec<Record>),
    /// The full response needs TCP.
    Truncated,
    /// Not the response to our query.
    Foreign,
}

fn parse_response(bytes: &[u8], id: u16) -> io::Result<Response> {
    let packet = Packet::parse(bytes).map_err(|error| io::Error::other(error.to_string()))?;
    if packet.id() != id || !packet.has_flags(PacketFlag::RESPONSE) {
        return Ok(Response::Foreign);
    }
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Response::Records(Vec::new())),
        other => return Err(io::Error::other(format!("the name server returned {other:?}"))),
    }
    if packet.has_flags(PacketFlag::TRUNCATION) {
        return Ok(Response::Truncated);
    }
    let found = packet.answers.iter().filter_map(|record| match &record.rdata {
        // The target "." means that the service is not available.
        RData::SRV(srv) if !srv.target.get_labels().is_empty() => {
            Some(Record { priority: srv.priority, weight: srv.weight, host: srv.target.to_string(), port: srv.port })
        }
        _ => None,
    });
    Ok(Response::Records(found.collect()))
}

#[cfg(test)]
#[path = "srv_tests.rs"]
mod tests;
