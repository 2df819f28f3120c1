//! The cluster's DNS: `zone.rs` looks names up, and `message.rs` turns a query into a response.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

pub(crate) mod zone;

pub(crate) mod message;

pub(crate) mod cache;

/// What the operator of an agent adds to its DNS. Names are in lower case, without a final dot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DnsConfig {
    /// Domains whose names go to resolvers of their own, each with one of those.
    pub stub_domains: Vec<(String, SocketAddr)>,
    /// Names outside the cluster, each with one of its addresses.
    pub hosts: Vec<(String, IpAddr)>,
}

impl DnsConfig {
    /// Returns the resolvers of the longest stub domain that has this name, if any.
    pub(crate) fn stub_resolvers(&self, name: &str) -> Vec<SocketAddr> {
        let has_name = |domain: &str| {
            name.strip_suffix(domain)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let longest = self
            .stub_domains
            .iter()
            .map(|(domain, _)| domain)
            .filter(|it| has_name(it))
            .max_by_key(|it| it.len());
        let own = self
            .stub_domains
            .iter()
            .filter(|(domain, _)| Some(domain) == longest);
        own.map(|(_, resolver)| *resolver).collect()
    }
}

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
