//! Counts unauthenticated connections per address, so that one address cannot take all connections.
//! Other limits apply to authenticated clients.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The number of unauthenticated connections per address. Clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct UnauthenticatedConnections {
    max_per_address: usize,
    counts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// The slot of one unauthenticated connection. It is released when the connection authenticates or
/// closes.
#[derive(Debug)]
pub(crate) struct UnauthenticatedSlot {
    connections: UnauthenticatedConnections,
    key: IpAddr,
    is_released: AtomicBool,
}

impl UnauthenticatedConnections {
    /// Allows this many connections from each address.
    pub(crate) fn new(max_per_address: usize) -> Self {
        Self {
            max_per_address,
            counts: Arc::default(),
        }
    }

    /// Takes a slot for a new connection from this address. Returns `None` if it has too many.
    pub(crate) fn try_acquire(&self, address: IpAddr) -> Option<UnauthenticatedSlot> {
        let key = counting_key(address);
        let mut counts = self.lock();
        let count = counts.entry(key).or_default();
        if *count >= self.max_per_address {
            return None;
        }
        *count += 1;
        Some(UnauthenticatedSlot {
            connections: self.clone(),
            key,
            is_released: AtomicBool::new(false),
        })
    }

    fn release(&self, key: IpAddr) {
        let mut counts = self.lock();
        if let Some(count) = counts.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&key);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UnauthenticatedSlot {
    /// Releases the slot, because the client has authenticated.
    pub(crate) fn release(&self) {
        if !self.is_released.swap(true, Ordering::Relaxed) {
            self.connections.release(self.key);
        }
    }
}

impl Drop for UnauthenticatedSlot {
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns the key under which connections are counted. For IPv6 it is the /64 network, because one
/// client has 2^64 addresses.
fn counting_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(six) => {
            let [a, b, c, d, ..] = six.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        four @ IpAddr::V4(_) => four,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unauthenticated_connections_are_counted_by_address() {
        let crowd = UnauthenticatedConnections::new(2);
        let from = |text: &str| crowd.try_acquire(text.parse().unwrap());
        let first = from("10.0.0.1").unwrap();
        let _second = from("::ffff:10.0.0.1").unwrap();
        assert!(from("10.0.0.1").is_none());
        let _other = from("10.0.0.2").unwrap();
        first.release();
        first.release();
        let third = from("10.0.0.1").unwrap();
        assert!(from("10.0.0.1").is_none(), "known once, and counted once");
        drop(first);
        assert!(from("10.0.0.1").is_none());
        drop(third);
        assert!(from("10.0.0.1").is_some());
        let _six = [from("fe80::1").unwrap(), from("fe80::2").unwrap()];
        assert!(from("fe80::3").is_none());
        assert!(from("fe80:0:0:1::3").is_some());
    }

    #[test]
    fn released_slots_leave_no_entries() {
        let crowd = UnauthenticatedConnections::new(1);
        drop(crowd.try_acquire("10.0.0.1".parse().unwrap()));
        assert!(crowd.lock().is_empty());
    }
}
