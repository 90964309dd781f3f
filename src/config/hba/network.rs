//! A range of IP addresses.

use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Network {
    base: IpAddr,
    mask: IpAddr,
}

/// Aligned at the highest bit, so that a prefix has the same mask in both families.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn in_family_of(other: IpAddr, bits: u128) -> IpAddr {
    let [a, b, c, d, ..] = bits.to_be_bytes();
    if other.is_ipv4() { Ipv4Addr::new(a, b, c, d).into() } else { Ipv6Addr::from_bits(bits).into() }
}

impl Network {
    /// Parses `ADDRESS` or `ADDRESS/LENGTH`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (base, length) = text.split_once('/').map_or((text, None), |(base, length)| (base, Some(length)));
        // A zone is ignored in a comparison.
        let base: IpAddr = base.split('%').next()?.parse().ok()?;
        let width = if base.is_ipv4() { 32 } else { 128 };
        let length: u32 = length.map_or(Ok(width), str::parse).ok().filter(|length| *length <= width)?;
        Self::masked(base, in_family_of(base, u128::MAX.checked_shl(128 - length).unwrap_or(0)))
    }

    /// `None` if the two are of different families.
    #[must_use]
    pub fn masked(base: IpAddr, mask: IpAddr) -> Option<Self> {
        (base.is_ipv4() == mask.is_ipv4()).then(|| Self { base: in_family_of(base, bits(base) & bits(mask)), mask })
    }

    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        address.is_ipv4() == self.base.is_ipv4() && bits(address) & bits(self.mask) == bits(self.base)
    }

    /// The first and the last address.
    #[must_use]
    pub fn ends(&self) -> [IpAddr; 2] {
        [self.base, in_family_of(self.base, bits(self.base) | !bits(self.mask))]
    }

    /// The network's ends, and the addresses just before and after it.
    pub(super) fn borders(&self) -> [IpAddr; 4] {
        let ([first, last], step) = (self.ends(), if self.base.is_ipv4() { 1 << 96 } else { 1 });
        let before = in_family_of(first, bits(first).saturating_sub(step));
        [first, last, before, in_family_of(last, bits(last).saturating_add(step))]
    }

    /// The length of its prefix.
    pub(super) fn length(&self) -> u32 {
        bits(self.mask).count_ones()
    }

    /// Whether it has every address of its family.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.mask.is_unspecified()
    }
}

impl From<IpAddr> for Network {
    fn from(base: IpAddr) -> Self {
        Self { base, mask: in_family_of(base, u128::MAX) }
    }
}

impl std::fmt::Display for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.base, self.length())
    }
}
