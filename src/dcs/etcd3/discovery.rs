//! Discovery of etcd servers through DNS SRV records.

use super::settings::EtcdSettings;
use crate::clock::Clock;
use crate::dcs::failover::Rotation;
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest, Verify, srv};
use crate::types::Mono;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use hickory_resolver::{config::NameServerConfig, net::NetError};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::timeout;

/// The minimum interval between lookups while endpoints are known.
const SEARCH_EVERY: Duration = Duration::from_secs(10);
/// The timeout for requesting the member list from one server.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// An SRV service name for etcd.
#[derive(Debug, PartialEq)]
struct Service {
    name: String,
    https: bool,
    /// The records point to peer ports, which report the client URLs.
    peers: bool,
}

type NameServers = Box<dyn Fn() -> Result<Vec<NameServerConfig>, NetError> + Send + Sync>;

#[derive(Default)]
struct Search {
    found: bool,
    tried: Option<Mono>,
}

pub(in crate::dcs) struct Discovery {
    domain: String,
    suffix: Option<String>,
    name_servers: NameServers,
    /// Allows one lookup at a time.
    search: tokio::sync::Mutex<Search>,
}

impl Discovery {
    /// Returns `None` if `srv` is not set.
    pub(in crate::dcs) fn new(etcd: &EtcdSettings) -> Option<Self> {
        let suffix = etcd.srv_suffix.clone();
        etcd.srv.clone().map(|domain| Self {
            domain,
            suffix,
            name_servers: Box::new(srv::name_servers),
            search: tokio::sync::Mutex::default(),
        })
    }

    /// Looks up endpoints if none were found yet or the known ones are not `enough`.
    pub(in crate::dcs) async fn refresh(
        &self,
        rotation: &Mutex<Rotation>,
        clock: &Clock,
        enough: bool,
        time_limit: Duration,
    ) {
        let looking = async {
            let mut search = self.search.lock().await;
            let now = clock.mono();
            // The interval does not apply while no endpoint is known.
            let rests = search.tried.is_some_and(|at| now.since(at) < SEARCH_EVERY) && !rotation.lock().is_empty();
            if rests || search.found && enough {
                return;
            }
            search.tried = Some(now);
            let found = self.endpoints().await;
            if !found.is_empty() {
                search.found = true;
                rotation.lock().named(found);
            }
        };
        if timeout(time_limit, looking).await.is_err() {
            tracing::warn!("The DNS lookup of SRV records timed out");
        }
    }

    /// The services in lookup order. The first that yields endpoints is used.
    fn services(&self) -> Vec<Service> {
        let service = |part: &str| {
            let suffix = self.suffix.as_ref().map(|suffix| format!("-{suffix}")).unwrap_or_default();
            Service {
                name: format!("_etcd{part}{suffix}._tcp.{}", self.domain),
                https: format!("{part}{suffix}").contains("-ssl"),
                peers: part.starts_with("-server"),
            }
        };
        ["-client-ssl", "-client", "-ssl", "", "-server-ssl", "-server"].map(service).into()
    }

    /// The URLs of the etcd servers (`https://host:port`). Logs a warning if there are none.
    async fn endpoints(&self) -> Vec<String> {
        match (self.name_servers)() {
            Ok(servers) => self.ask(&servers).await,
            Err(error) => {
                tracing::warn!("Can not resolve SRV for {}: {error}", self.domain);
                Vec::new()
            }
        }
    }

    async fn ask(&self, servers: &[NameServerConfig]) -> Vec<String> {
        let mut reason = "there is no record".to_owned();
        // The queries run at once, so a name server that is down delays the search once, and not for each service.
        let query = |service: Service| async move { (srv::lookup(&service.name, servers).await, service) };
        let mut responses: FuturesOrdered<_> = self.services().into_iter().map(query).collect();
        while let Some((records, service)) = responses.next().await {
            let found = records.unwrap_or_else(|error| {
                reason = error.to_string();
                Vec::new()
            });
            let scheme = if service.https { "https" } else { "http" };
            let mut urls: Vec<String> = found.iter().map(|(host, port)| format!("{scheme}://{host}:{port}")).collect();
            if service.peers {
                urls = members(&urls, &mut reason).await;
            }
            if !urls.is_empty() {
                return urls;
            }
        }
        tracing::warn!("Can not resolve SRV for {}: {reason}", self.domain);
        Vec::new()
    }
}

/// The client URLs of all etcd members, from the first peer that responds.
async fn members(peers: &[String], reason: &mut String) -> Vec<String> {
    // Not verified, as in Patroni: peer ports present the peer certificates.
    let tls = ClientTls { verify: Verify::None, ..ClientTls::default() };
    let client = HttpClient::new(HttpOptions { tls, ..HttpOptions::default() });
    for peer in peers {
        let url = format!("{peer}/members");
        let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: MEMBERS_TIMEOUT };
        match client.send(request).await {
            Ok(reply) if reply.status < 400 => {
                let list = reply.json().unwrap_or_default();
                let urls =
                    list.as_array().into_iter().flatten().filter_map(|member| member.get("clientURLs")?.as_array());
                let urls = urls.flatten().filter_map(|url| Some(url.as_str()?.trim_end_matches('/').to_owned()));
                // Spread the clients over the servers.
                let mut urls: Vec<String> = urls.collect();
                fastrand::shuffle(&mut urls);
                return urls;
            }
            Ok(reply) => *reason = format!("{url}: status {}", reply.status),
            Err(error) => *reason = error.to_string(),
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use simple_dns::rdata::{RData, SRV};
    use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn discovery(suffix: Option<&str>) -> Discovery {
        let name_servers = Box::new(|| Err(NetError::NoConnections));
        Discovery {
            domain: "example.org".into(),
            suffix: suffix.map(str::to_owned),
            name_servers,
            search: tokio::sync::Mutex::default(),
        }
    }

    /// Starts a name server with these services. Also returns the names that it is queried for.
    async fn name_server(known: &'static [(&'static str, u16)]) -> (NameServerConfig, Arc<Mutex<Vec<String>>>) {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (address, asked) = (socket.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let seen = asked.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let query = Packet::parse(&buffer[..length]).unwrap();
                let name = query.questions[0].qname.clone();
                seen.lock().push(name.to_string());
                let mut reply = Packet::new_reply(query.id());
                reply.set_flags(PacketFlag::RESPONSE);
                reply.questions.clone_from(&query.questions);
                let target = Name::new("localhost").unwrap();
                for (_, port) in
                    known.iter().filter(|(service, _)| name.to_string().starts_with(&format!("{service}.")))
                {
                    let srv = SRV { priority: 1, weight: 1, port: *port, target: target.clone() };
                    reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(srv)));
                }
                if reply.answers.is_empty() {
                    *reply.rcode_mut() = RCODE::NameError;
                }
                socket.send_to(&reply.build_bytes_vec().unwrap(), client).await.unwrap();
            }
        });
        (srv::server_at(address), asked)
    }

    #[test]
    fn services_are_ordered_and_get_the_suffix() {
        let names =
            |suffix| discovery(suffix).services().into_iter().map(|s| (s.name, s.https, s.peers)).collect::<Vec<_>>();
        let wanted = [
            ("-client-ssl", true, false),
            ("-client", false, false),
            ("-ssl", true, false),
            ("", false, false),
            ("-server-ssl", true, true),
            ("-server", false, true),
        ];
        for (suffix, shown) in [(None, ""), (Some("dev"), "-dev")] {
            let wanted: Vec<_> =
                wanted.iter().map(|(part, s, p)| (format!("_etcd{part}{shown}._tcp.example.org"), *s, *p)).collect();
            assert_eq!(names(suffix), wanted);
        }
    }

    #[tokio::test]
    async fn the_first_service_with_records_counts() {
        let (server, _) = name_server(&[("_etcd-ssl", 1), ("_etcd-ssl", 2), ("_etcd", 3)]).await;
        let mut found = discovery(None).ask(&[server]).await;
        found.sort();
        assert_eq!(found, ["https://localhost:1", "https://localhost:2"]);
        let (server, asked) = name_server(&[]).await;
        assert_eq!(discovery(None).ask(&[server]).await, Vec::<String>::new());
        assert_eq!(asked.lock().len(), 6);
    }

    #[tokio::test]
    async fn no_query_waits_for_another_while_a_name_server_is_silent() {
        let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (server, asked) = name_server(&[("_etcd", 3)]).await;
        let (search, servers) = (discovery(None), [srv::server_at(silent.local_addr().unwrap()), server]);
        let first_queries = async {
            let (mut buffer, mut names) = ([0; 512], std::collections::BTreeSet::new());
            while names.len() < 6 && asked.lock().is_empty() {
                let length = silent.recv(&mut buffer).await.unwrap();
                names.insert(Packet::parse(&buffer[..length]).unwrap().questions[0].qname.to_string());
            }
            names.len()
        };
        assert_eq!(tokio::join!(search.ask(&servers), first_queries), (vec!["http://localhost:3".to_owned()], 6));
    }

    #[tokio::test]
    async fn peers_are_queried_for_client_urls() {
        let peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", peer.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = peer.accept().await.unwrap();
            let length = stream.read(&mut [0; 1024]).await.unwrap();
            assert!(length > 0);
            let body = r#"[{"id":1,"clientURLs":["http://a:1/","http://b:2"]},{"clientURLs":[]},{"name":"x"}]"#;
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all((head + body).as_bytes()).await.unwrap();
        });
        let mut reason = String::new();
        let nobody = "http://127.0.0.1:1".to_owned();
        let mut found = members(&[nobody.clone(), address], &mut reason).await;
        found.sort();
        assert_eq!(found, ["http://a:1", "http://b:2"]);
        assert_eq!(members(&[nobody], &mut reason).await, Vec::<String>::new());
        assert!(reason.contains("127.0.0.1:1"), "{reason}");
    }

    #[tokio::test]
    async fn the_first_call_uses_srv_records_and_the_configured_hosts_come_last() {
        use crate::dcs::etcd3::caller::Caller;
        use crate::dcs::etcd3::endpoint::Access;
        use crate::dcs::failover::{Effect, Retries};
        let (server, asked) = name_server(&[("_etcd-client", 7), ("_etcd-client", 8)]).await;
        let settings = EtcdSettings::of(&crate::test_settings::settings(|_| ()).store);
        let clock = Clock::system();
        let access = Access::new(&settings, crate::net::Names::system(clock.clone())).unwrap();
        let records = Discovery { name_servers: Box::new(move || Ok(vec![server.clone()])), ..discovery(None) };
        let configured = Rotation::new(vec!["http://configured:1".into()], 0);
        let accesses = crate::dcs::etcd3::accesses::Accesses::new(access, "/leader".to_owned());
        let cache = crate::dcs::etcd3::Cache::new(crate::cluster::Keys::new("s", "c"));
        let caller = Caller::new(accesses, cache, clock, configured, Some(records));
        let fails = |_| async { Err::<etcd_client::GetResponse, _>(etcd_client::Error::InvalidArgs("no".into())) };
        for _ in 0..2 {
            let end = caller.call(Effect::Read, Retries::OneRound, Duration::from_secs(4), fails).await;
            assert!(end.is_err());
        }
        // The second call does not repeat the lookup.
        assert_eq!(asked.lock().iter().filter(|name| name.starts_with("_etcd-client.")).count(), 1);
        assert!(caller.rotation().is_configured("http://localhost:7"));
        let all: Vec<String> = (0..3)
            .map(|_| {
                let current = caller.rotation().current().unwrap_or_default().to_owned();
                caller.leave(&current);
                current
            })
            .collect();
        for endpoint in ["http://localhost:7", "http://localhost:8", "http://configured:1"] {
            assert!(all.iter().any(|e| e == endpoint), "{all:?}");
        }
    }
}
