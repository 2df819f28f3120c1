//! Limits on the number of connections, in total and per client address. When a limit is reached,
//! new connections are refused and existing ones are kept.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Counts open connections. Clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct MesosConnectionLimiter {
    total_max: usize,
    per_address_max: usize,
    counts: Arc<Mutex<OpenConnectionCounts>>,
}

#[derive(Debug, Default)]
struct OpenConnectionCounts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// A permit for one connection. The connection counts against the limits until the permit is
/// dropped.
#[derive(Debug)]
pub(crate) struct MesosConnectionPermit {
    limiter: MesosConnectionLimiter,
    address: IpAddr,
}

impl MesosConnectionLimiter {
    /// Creates a limiter with a total and a per-address limit.
    pub(crate) fn new(total_max: usize, per_address_max: usize) -> Self {
        Self {
            total_max,
            per_address_max,
            counts: Arc::default(),
        }
    }

    /// Returns a permit for a new connection from this address, or `None` if a limit is reached.
    pub(crate) fn try_acquire(&self, address: IpAddr) -> Option<MesosConnectionPermit> {
        let address = client_key(address);
        let mut counts = self.lock();
        let each = counts.by_address.get(&address).copied().unwrap_or_default();
        if counts.total >= self.total_max || each >= self.per_address_max {
            return None;
        }
        counts.total += 1;
        counts.by_address.insert(address, each + 1);
        Some(MesosConnectionPermit {
            limiter: self.clone(),
            address,
        })
    }

    fn lock(&self) -> MutexGuard<'_, OpenConnectionCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for MesosConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.lock();
        counts.total -= 1;
        if let Some(each) = counts.by_address.get_mut(&self.address) {
            *each -= 1;
            if *each == 0 {
                counts.by_address.remove(&self.address);
            }
        }
    }
}

/// Returns the key under which connections are counted. For IPv6 it is the /64 prefix, because one
/// client can have 2^64 addresses.
fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(six) if !six.is_loopback() => {
            let [a, b, c, d, ..] = six.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        plain @ (IpAddr::V4(_) | IpAddr::V6(_)) => plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_per_address_and_in_total() {
        let limiter = MesosConnectionLimiter::new(4, 2);
        let from = |text: &str| limiter.try_acquire(text.parse().unwrap());
        let first = from("10.0.0.1").unwrap();
        let _second = from("::ffff:10.0.0.1").unwrap();
        assert!(from("10.0.0.1").is_none(), "two from this address");
        let _others = [from("fe80::1").unwrap(), from("fe80::2").unwrap()];
        assert!(from("10.0.0.2").is_none(), "four in all");
        drop(first);
        assert!(from("fe80::3").is_none(), "two from this network");
        assert!(from("10.0.0.1").is_some());
    }

    #[test]
    fn dropped_permits_leave_no_entries() {
        let limiter = MesosConnectionLimiter::new(1, 1);
        drop(limiter.try_acquire("::1".parse().unwrap()));
        assert!(limiter.lock().by_address.is_empty());
        assert_eq!(limiter.lock().total, 0);
    }
}
