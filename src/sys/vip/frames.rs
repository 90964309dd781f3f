//! The Ethernet frames of ARP (RFC 5227) and of neighbour discovery (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type Mac = [u8; 6];

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

pub fn ether_type(address: IpAddr) -> u16 {
    if address.is_ipv4() { ARP } else { IPV6 }
}

/// Asks who has the address. It names no sender, so it changes no cache.
pub fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(target) => arp_request(mac, Ipv4Addr::UNSPECIFIED, target),
        IpAddr::V6(target) => {
            let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | target.to_bits() & 0xff_ffff);
            icmp(mac, Ipv6Addr::UNSPECIFIED, group, SOLICITATION, &[&[0; 4][..], &target.octets()].concat())
        }
    }
}

/// A gratuitous ARP request, or an unsolicited neighbour advertisement.
pub fn announcement(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(own) => arp_request(mac, own, own),
        IpAddr::V6(own) => {
            let body = [&[OVERRIDE, 0, 0, 0][..], &own.octets(), &[2, 1], &mac].concat();
            icmp(mac, own, ALL_NODES, ADVERTISEMENT, &body)
        }
    }
}

/// The sender of a frame of [`ether_type`], if the frame reports that it has the address.
pub fn user(frame: &[u8], address: IpAddr) -> Option<Mac> {
    let has_it = match address {
        IpAddr::V4(address) => frame.get(28..32)? == address.octets(),
        IpAddr::V6(address) => {
            (*frame.get(20)?, *frame.get(54)?) == (ICMPV6, ADVERTISEMENT) && frame.get(62..78)? == address.octets()
        }
    };
    frame.get(6..12)?.try_into().ok().filter(|_| has_it)
}

fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    // Ethernet, IPv4, the lengths of their addresses, request.
    let header = [0, 1, 8, 0, 6, 4, 0, 1];
    [&[0xff; 6][..], &mac, &ARP.to_be_bytes(), &header, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// `body` follows the checksum, and has an even length.
fn icmp(mac: Mac, source: Ipv6Addr, group: Ipv6Addr, kind: u8, body: &[u8]) -> Vec<u8> {
    let (source, group, length) = (source.octets(), group.octets(), (body.len() as u16 + 4).to_be_bytes());
    let summed = [&source[..], &group, &length, &[0, ICMPV6, kind, 0], body].concat();
    let sum = summed.as_chunks::<2>().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    let ethernet = [&[0x33, 0x33][..], &group[12..], &mac, &IPV6.to_be_bytes()].concat();
    let header = [&[0x60, 0, 0, 0][..], &length, &[ICMPV6, 255], &source, &group].concat();
    [&ethernet[..], &header, &[kind, 0], &(!sum).to_be_bytes(), body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_announcement_of_the_same_address_names_a_user() {
        let mac = [2, 0, 0, 0, 0, 7];
        for pair in [["10.0.0.100", "10.0.0.101"], ["fd00::100", "fd00::101"]] {
            let [address, other] = pair.map(|text| text.parse().unwrap());
            let frame = announcement(mac, address);
            assert_eq!([user(&frame, address), user(&frame, other)], [Some(mac), None]);
            assert_eq!(user(&probe(mac, address), address), None);
            assert!((0..frame.len() - 10).all(|length| user(&frame[..length], address).is_none()));
        }
    }
}
