//! Registers the member as a service in Consul's catalog, so that clients can find the primary and the standbys.

use super::caller::Caller;
use super::options::ServiceOptions;
use super::request::Request;
use crate::dcs::countdown;
use crate::dcs::failover::Retries;
use crate::types::address::{UrlParts, bare, split_host_port};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::time::Duration;

/// Keeps the registration from delaying the member key update.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Leaves space for `replica.` and `.service.consul` in a DNS name.
const LONGEST_NAME: usize = 230;
/// Consul deregisters a service whose check fails for this many session TTLs.
const GONE_AFTER: u32 = 10;
const PORT: u16 = 5432;

pub(super) struct Service {
    scope: String,
    name: String,
    /// The service ID, unique in the datacenter.
    id: String,
    options: Mutex<ServiceOptions>,
    registered: tokio::sync::Mutex<Registered>,
    /// The last error, so that it is logged only once.
    complaint: Mutex<String>,
}

/// The registration that the Consul agent has.
#[derive(Default)]
struct Registered {
    /// `null` if there is none, `false` if it is unknown.
    service: Value,
    /// The number of Consul outages at the last update.
    outages: u64,
}

/// The desired state of the service.
#[derive(Debug, PartialEq)]
enum Wanted {
    Registered(Value),
    Gone,
    /// PostgreSQL is in a transitional state.
    Unchanged,
}

impl Service {
    pub(super) fn new(scope: &str, member: &str, options: ServiceOptions) -> Self {
        let service = Self {
            scope: scope.to_owned(),
            name: service_name(scope),
            id: format!("{scope}/{member}"),
            options: Mutex::default(),
            registered: tokio::sync::Mutex::default(),
            complaint: Mutex::default(),
        };
        service.adopt(options);
        service
    }

    pub(super) fn adopt(&self, options: ServiceOptions) {
        let mut present = self.options.lock();
        if options.is_wanted && !present.is_wanted && self.name != self.scope {
            tracing::warn!("Using {} as consul service name instead of scope name {}", self.name, self.scope);
        }
        *present = options;
    }

    /// Updates the service to match `member`, the value of the member key. A failure is retried with the next call.
    /// When the count of `outages` has changed, the service is registered again, because the Consul agent may have lost
    /// it.
    pub(super) async fn update(
        &self,
        caller: &Caller,
        member: &str,
        session_ttl: Duration,
        outages: u64,
        time_limit: Duration,
    ) {
        let left = countdown(&caller.clock, time_limit.min(TIMEOUT));
        let options = self.options.lock().clone();
        let mut registered = self.registered.lock().await;
        if std::mem::replace(&mut registered.outages, outages) != outages && !registered.service.is_null() {
            registered.service = json!(false);
        }
        let wanted = match serde_json::from_str(member) {
            Ok(member) if options.is_wanted => self.wanted(&options, &member, session_ttl),
            _ => Wanted::Gone,
        };
        let (request, service) = match wanted {
            Wanted::Registered(service) if service != registered.service => {
                tracing::info!("Register service {}, params {service}", self.name);
                (Request::service("register").body(&service), service)
            }
            Wanted::Gone if !registered.service.is_null() => {
                tracing::info!("Deregister service {}", self.id);
                (Request::service(&format!("deregister/{}", self.id)), Value::Null)
            }
            _ => return,
        };
        let result = caller.call(Retries::OneRound, left(), &request).await;
        let complaint = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        registered.service = if result.is_ok() { service } else { json!(false) };
        let before = std::mem::replace(&mut *self.complaint.lock(), complaint.clone());
        if !complaint.is_empty() && complaint != before {
            tracing::error!("Failed to update the Consul service {}: {complaint}", self.id);
        }
    }

    fn wanted(&self, options: &ServiceOptions, member: &Value, session_ttl: Duration) -> Wanted {
        let text = |key: &str| member.get(key).and_then(Value::as_str).unwrap_or_default();
        let (role, state) = (text("role").replace('_', "-"), text("state"));
        if state == "stopped" {
            return Wanted::Gone;
        }
        let api = UrlParts::of(text("api_url"));
        let server = UrlParts::of(text("conn_url")).and_then(|url| split_host_port(url.address, PORT));
        let (Some(api), Some((host, port))) = (api, server) else { return Wanted::Unchanged };
        if state != "running" || !matches!(role.as_str(), "primary" | "replica" | "standby-leader") {
            return Wanted::Unchanged;
        }
        let mut tags = options.tags.clone();
        tags.push(role.clone());
        if role == "primary" {
            tags.push("master".to_owned());
        }
        let mut check = json!({
            "HTTP": format!("{}://{}/{role}", api.scheme, api.address),
            "Interval": options.check_interval,
            "DeregisterCriticalServiceAfter": format!("{}s", (session_ttl * GONE_AFTER).as_secs_f64()),
        });
        if let (Some(name), Some(check)) = (&options.check_tls_server_name, check.as_object_mut()) {
            check.insert("TLSServerName".to_owned(), name.as_str().into());
        }
        Wanted::Registered(json!({
            "Name": self.name,
            "ID": self.id,
            "Address": bare(&host),
            "Port": port,
            "Tags": tags,
            "Check": check,
        }))
    }
}

/// Converts the scope to a valid DNS name.
fn service_name(scope: &str) -> String {
    let letter = |letter: char| match letter {
        'a'..='z' | '0'..='9' | '-' => letter.to_string(),
        '.' | '_' | ' ' => "-".to_owned(),
        other => format!("u{:04}", u32::from(other)),
    };
    scope.to_lowercase().chars().map(letter).collect::<String>().chars().take(LONGEST_NAME).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_valid_in_dns() {
        assert_eq!(service_name("My_Cluster.x y-1"), "my-cluster-x-y-1");
        assert_eq!(service_name("a/ä"), "au0047u0228");
        assert_eq!(service_name(&"x".repeat(300)).len(), 230);
    }

    #[test]
    fn a_service_follows_its_member() {
        let options = ServiceOptions {
            is_wanted: true,
            tags: vec!["own".to_owned()],
            check_interval: "5s".to_owned(),
            check_tls_server_name: Some("db".to_owned()),
        };
        let service = Service::new("c", "a", options.clone());
        let wanted = |state: &str, role: &str| {
            let member = json!({"state": state, "role": role, "api_url": "https://h:8008/patroni",
                "conn_url": "postgres://[::1]:5433/postgres"});
            service.wanted(&options, &member, Duration::from_secs(15))
        };
        let Wanted::Registered(primary) = wanted("running", "primary") else { panic!("it is not registered") };
        let check = json!({"HTTP": "https://h:8008/primary", "Interval": "5s", "TLSServerName": "db",
            "DeregisterCriticalServiceAfter": "150s"});
        let expected = json!({"Name": "c", "ID": "c/a", "Address": "::1", "Port": 5433, "Check": check,
            "Tags": ["own", "primary", "master"]});
        assert_eq!(primary, expected);
        let Wanted::Registered(leader) = wanted("running", "standby_leader") else { panic!("it is not registered") };
        assert_eq!(leader["Tags"], json!(["own", "standby-leader"]));
        assert_eq!(leader["Check"]["HTTP"], "https://h:8008/standby-leader");
        assert_eq!(wanted("starting", "replica"), Wanted::Unchanged);
        assert_eq!(wanted("running", "demoted"), Wanted::Unchanged);
        assert_eq!(wanted("stopped", "replica"), Wanted::Gone);
    }
}
