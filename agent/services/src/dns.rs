//! The cluster's DNS: `zone.rs` looks names up, and `message.rs` turns a query into a response.

use std::net::{IpAddr, SocketAddr};

pub(crate) mod zone;

pub(crate) mod message;

/// The C libraries use no more resolvers than this either.
const RESOLVERS_MAX: usize = 3;

/// Returns the resolvers in the text of a `resolv.conf`.
#[must_use]
pub fn resolver_addresses(resolv_conf: &str) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == "nameserver")?;
        let ip: IpAddr = words.next()?.parse().ok()?;
        Some(SocketAddr::new(ip, 53))
    };
    let all = resolv_conf.lines().filter_map(address);
    all.take(RESOLVERS_MAX).collect()
}

#[cfg(test)]
pub(crate) mod tests;
