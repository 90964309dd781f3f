//! A virtual IP address on a network interface of this host. Errors are messages for the operator.

mod frames;
mod neighbours;

use futures_util::TryStreamExt as _;
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkLayerType};
use rustix::thread::CapabilitySet;
use std::io;
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// In seconds. The kernel removes an address with such a lifetime at most 0.3 s late.
const MAX_LIFETIME: u32 = 10;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails unless this process may change addresses and send Ethernet frames.
pub fn check_rights() -> Result<(), String> {
    let needed = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    match rustix::thread::capabilities(None) {
        Ok(sets) if sets.effective.contains(needed) => Ok(()),
        _ => Err("a virtual IP address needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW".to_owned()),
    }
}

fn marker(address: IpAddr) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("patroni-vip/{address}"))
}

/// Marks this process as the only one on the host that manages the address, until the result is dropped.
pub fn claim(address: IpAddr) -> Result<UnixDatagram, String> {
    let bound = marker(address).and_then(|name| UnixDatagram::bind_addr(&name));
    bound.map_err(|error| format!("another `patroni vip` manages {address} on this host; stop it first ({error})"))
}

/// Whether a process has called [`claim`].
#[must_use]
pub fn is_claimed(address: IpAddr) -> bool {
    marker(address).and_then(|name| UnixDatagram::unbound()?.connect_addr(&name)).is_ok()
}

/// Whether an interface of this host has the address.
#[must_use]
pub fn is_local(address: IpAddr) -> bool {
    super::interfaces().unwrap_or_default().iter().any(|(_, own)| *own == address)
}

/// Whether `address` is a host in this subnet, and not its network or broadcast address.
fn is_in_subnet(address: IpAddr, (own, prefix): (IpAddr, u8)) -> bool {
    let (address, own, host_bits) = match (address, own) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits().into(), b.to_bits().into(), 32_u8.saturating_sub(prefix)),
        (IpAddr::V6(a), IpAddr::V6(b)) if !a.is_unicast_link_local() => {
            (a.to_bits(), b.to_bits(), 128_u8.saturating_sub(prefix))
        }
        _ => return false,
    };
    let hosts = 1_u128.checked_shl(host_bits.into()).unwrap_or(0).wrapping_sub(1);
    (address ^ own) & !hosts == 0 && address & hosts != 0 && address & hosts != hosts
}

fn subnet(message: &AddressMessage) -> Option<(IpAddr, u8)> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(address) => Some((*address, message.header.prefix_len)),
        _ => None,
    })
}

/// Addresses from DHCP, an operator or keepalived last longer than those that [`Link::assign`] adds.
fn is_short_lived(message: &AddressMessage) -> bool {
    message
        .attributes
        .iter()
        .any(|it| matches!(it, AddressAttribute::CacheInfo(info) if info.ifa_valid <= MAX_LIFETIME))
}

async fn request<T>(work: impl Future<Output = Result<T, rtnetlink::Error>>) -> Result<T, String> {
    let result = tokio::time::timeout(TIMEOUT, work).await.map_err(|_| "a netlink request timed out")?;
    result.map_err(|error| error.to_string())
}

/// A connection to the kernel.
#[derive(Clone)]
pub struct Network(rtnetlink::Handle);

/// The interface for the address, as [`Network::link`] found it.
pub struct Link {
    pub name: String,
    network: Network,
    index: u32,
    mac: frames::Mac,
    address: IpAddr,
    assigned: Option<AddressMessage>,
}

impl Network {
    /// Needs a runtime.
    pub fn open() -> Result<Self, String> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(|error| format!("netlink: {error}"))?;
        tokio::spawn(connection);
        Ok(Self(handle))
    }

    /// Finds the Ethernet interface in whose subnet the address is.
    pub async fn link(&self, address: IpAddr, interface: Option<&str>) -> Result<Link, String> {
        let all: Vec<AddressMessage> = request(self.0.address().dump().execute().try_collect()).await?;
        let same = || all.iter().filter(|it| subnet(it).is_some_and(|(own, _)| own == address));
        if !same().all(is_short_lived) {
            return Err(format!(
                "{address} is in use on this host; choose a free address, or stop the program that manages it"
            ));
        }
        let fitting = all.iter().filter(|it| subnet(it).is_some_and(|subnet| is_in_subnet(address, subnet)));
        for index in fitting.map(|it| it.header.index) {
            let links: Vec<_> = request(self.0.link().dump().match_ifindex(index).execute().try_collect()).await?;
            let usable = links.into_iter().filter(|link| {
                let flags = link.header.flags;
                link.header.link_layer_type == LinkLayerType::Ether
                    && flags.contains(LinkFlags::Up | LinkFlags::LowerUp)
                    && !flags.contains(LinkFlags::NoArp)
            });
            let (mut name, mut mac) = (String::new(), None);
            for attribute in usable.flat_map(|link| link.attributes) {
                match attribute {
                    LinkAttribute::IfName(text) => name = text,
                    LinkAttribute::Address(bytes) => mac = bytes.try_into().ok(),
                    _ => {}
                }
            }
            if let Some(mac) = mac.filter(|_| interface.is_none_or(|wanted| wanted == name)) {
                let assigned = same().find(|it| it.header.index == index).cloned();
                return Ok(Link { name, network: self.clone(), index, mac, address, assigned });
            }
        }
        let named = interface.map(|name| format!(" named {name}")).unwrap_or_default();
        Err(format!(
            "{address} is not in the subnet of a connected Ethernet interface{named}; choose a free address in a \
             subnet that all members share"
        ))
    }
}

impl Link {
    #[must_use]
    pub fn is_assigned(&self) -> bool {
        self.assigned.is_some()
    }

    /// Adds or renews the address. The kernel removes it after this many seconds at the latest.
    pub async fn assign(&self, seconds: u32) -> Result<(), String> {
        let prefix = if self.address.is_ipv4() { 32 } else { 128 };
        let flags = if self.address.is_ipv6() { AddressFlags::NoDad } else { AddressFlags::empty() };
        let builder = AddressMessageBuilder::<IpAddr>::new().address(self.address, prefix).ifindex(self.index);
        // Without a preferred lifetime, IPv6 does not choose it as the source of the host's own connections.
        let mut message = builder.lifetimes(0, seconds.min(MAX_LIFETIME)).flags(flags).build();
        message.attributes.retain(|it| !matches!(it, AddressAttribute::Broadcast(_)));
        let add = self.network.0.address().replace(message);
        request(add.execute()).await.map_err(|error| format!("cannot add {} to {}: {error}", self.address, self.name))
    }

    pub async fn remove(&self) -> Result<(), String> {
        let Some(message) = self.assigned.clone() else { return Ok(()) };
        let removed = request(self.network.0.address().del(message).execute()).await;
        removed.map_err(|error| format!("cannot remove {} from {}: {error}", self.address, self.name))
    }

    /// The MAC address of another host that responds for the address.
    pub async fn other_user(&self) -> Result<Option<String>, String> {
        let found = neighbours::probe(self.index, self.mac, self.address).await;
        let found = found.map_err(|error| format!("cannot probe {} on {}: {error}", self.address, self.name))?;
        Ok(found.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":")))
    }

    /// Tells the other hosts in the subnet that this one has the address.
    pub fn announce(&self) -> Result<(), String> {
        neighbours::announce(self.index, self.mac, self.address)
            .map_err(|error| format!("cannot announce {} on {}: {error}", self.address, self.name))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_host_addresses_of_a_subnet_are_accepted() {
        for (address, own, prefix, expected) in [
            ("10.0.0.100", "10.0.0.1", 24, true),
            ("10.0.1.100", "10.0.0.1", 24, false),
            ("10.0.0.255", "10.0.0.1", 24, false),
            ("10.0.0.0", "10.0.0.1", 24, false),
            ("10.0.0.1", "10.0.0.1", 32, false),
            ("fd00::100", "fd00::1", 64, true),
            ("fd01::100", "fd00::1", 64, false),
            ("fe80::100", "fe80::1", 64, false),
            ("fd00::100", "10.0.0.1", 0, false),
        ] {
            let subnet = (own.parse().unwrap(), prefix);
            assert_eq!(super::is_in_subnet(address.parse().unwrap(), subnet), expected, "{address}");
        }
    }
}
