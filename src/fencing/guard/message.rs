//! The messages between agent and guard: one packet per message, numbers in native byte order.

/// The complete current state, sent from the agent to the guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Order {
    /// Increases with each order to the same guard.
    pub sequence: u64,
    /// PostgreSQL may be accepting writes, so it must be stopped when the lease expires.
    pub armed: bool,
    /// When to stop PostgreSQL, in nanoseconds since boot; 0 if no lease is known.
    pub deadline: u64,
    /// When the lease expires.
    pub lease_end: u64,
    /// Time between SIGQUIT and SIGKILL, in nanoseconds.
    pub grace: u64,
    /// The postmaster's PID; 0 if unknown.
    pub pid: i32,
    /// The postmaster's start time in clock ticks since boot.
    pub start_ticks: u64,
    /// The version of the leader key; 0 if unknown.
    pub key: u64,
}

pub(super) const ORDER_SIZE: usize = 64;
/// An acknowledgement consists of the order's sequence number.
pub(super) const RESPONSE_SIZE: usize = 8;

impl Order {
    pub fn to_bytes(self) -> [u8; ORDER_SIZE] {
        let pid = u64::from(self.pid.unsigned_abs());
        let armed = u64::from(self.armed);
        let numbers =
            [self.sequence, armed, self.deadline, self.lease_end, self.grace, pid, self.start_ticks, self.key];
        let mut bytes = [0; ORDER_SIZE];
        for (place, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
            *place = number.to_ne_bytes();
        }
        bytes
    }

    /// `None` if the bytes are not a valid order.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; ORDER_SIZE] = bytes.try_into().ok()?;
        let mut numbers = bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes);
        Some(Self {
            sequence: numbers.next()?,
            armed: numbers.next()? != 0,
            deadline: numbers.next()?,
            lease_end: numbers.next()?,
            grace: numbers.next()?,
            pid: i32::try_from(numbers.next()?).ok()?,
            start_ticks: numbers.next()?,
            key: numbers.next()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_round_trips() {
        let order = Order {
            sequence: 7,
            armed: true,
            deadline: u64::MAX,
            lease_end: 5,
            grace: 3,
            pid: i32::MAX,
            start_ticks: 1 << 40,
            key: 1 << 50,
        };
        assert_eq!(Order::from_bytes(&order.to_bytes()), Some(order));
        assert_eq!(Order::from_bytes(&[0; 3]), None);
        assert_eq!(Order::from_bytes(&[0xFF; ORDER_SIZE]), None, "invalid PID");
    }
}
