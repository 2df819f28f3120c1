//! Chooses the endpoint for a connection or request: round robin, with session affinity.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use crate::route::{EndpointScope, RouteEndpoint, ServicePortRoute};

/// Maximum number of clients with an affinity to one Service port. Further ones get none.
const CLIENTS_MAX: usize = 16_384;

/// How long a silent endpoint gets nothing that another could serve. Each new try delays a request.
const SILENT_FOR: Duration = Duration::from_secs(15);

/// What a connection or request needs from its endpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointDemand {
    pub(crate) scope: EndpointScope,
    /// The client, if the Service's session affinity applies.
    pub(crate) client: Option<IpAddr>,
    /// The endpoints that have already failed for it.
    pub(crate) failed: Vec<SocketAddrV4>,
    /// The [`RouteEndpoint::cookie`] that the client has sent.
    pub(crate) pinned: Option<u64>,
}

/// The balancing state of one Service port.
#[derive(Debug, Default)]
pub(crate) struct EndpointBalancer {
    /// The endpoint chosen last. Unlike an index, it stays meaningful when the endpoints change.
    last: Option<SocketAddrV4>,
    /// Each client's endpoint, and when that affinity expires.
    affinities: BTreeMap<IpAddr, (SocketAddrV4, Instant)>,
    /// The endpoints that have not responded, and when they are tried again.
    silent: Vec<(SocketAddrV4, Instant)>,
}

impl EndpointBalancer {
    /// Remembers that an endpoint has neither accepted nor refused a connection, or has lost one.
    pub(crate) fn mark_silent(&mut self, address: SocketAddrV4, now: Instant) {
        self.silent.retain(|(known, _)| *known != address);
        self.silent.push((address, now + SILENT_FOR));
    }

    /// Drops the silent endpoints, and then those on the node of one that this request has found silent,
    /// unless that leaves none.
    fn avoid_silent(
        &mut self,
        usable: &mut Vec<&RouteEndpoint>,
        route: &ServicePortRoute,
        demand: &EndpointDemand,
        now: Instant,
    ) {
        self.silent.retain(|(_, until)| *until > now);
        let is_silent =
            |address: &SocketAddrV4| self.silent.iter().any(|(known, _)| known == address);
        let failed = demand.failed.iter().filter(|address| is_silent(address));
        let nodes: Vec<_> = failed
            .filter_map(|address| route.endpoint(*address)?.host.node.as_ref())
            .collect();
        let mut avoid = |is_suspect: &dyn Fn(&RouteEndpoint) -> bool| {
            if !usable.iter().all(|one| is_suspect(one)) {
                usable.retain(|one| !is_suspect(one));
            }
        };
        avoid(&|one| is_silent(&one.address));
        avoid(&|one| {
            one.host
                .node
                .as_ref()
                .is_some_and(|node| nodes.contains(&node))
        });
    }

    /// Returns the next endpoint, or `None` if no usable one is left.
    pub(crate) fn choose<'a>(
        &mut self,
        route: &'a ServicePortRoute,
        demand: &EndpointDemand,
        now: Instant,
    ) -> Option<&'a RouteEndpoint> {
        let mut usable = route.selected(demand.scope);
        usable.retain(|endpoint| !demand.failed.contains(&endpoint.address));
        if !self.silent.is_empty() {
            self.avoid_silent(&mut usable, route, demand, now);
        }
        if let Some(pinned) = demand
            .pinned
            .and_then(|cookie| usable.iter().find(|one| one.cookie() == cookie))
        {
            return Some(pinned);
        }
        let affinity = demand.client.zip(route.frontend.affinity_timeout_s);
        let kept = affinity
            .and_then(|(client, _)| self.affinities.get(&client))
            .filter(|(_, expires)| *expires > now)
            .and_then(|(address, _)| usable.iter().find(|one| one.address == *address));
        let chosen = match kept {
            Some(kept) => *kept,
            None => {
                let next = usable.iter().find(|one| Some(one.address) > self.last);
                let next = *next.or(usable.first())?;
                self.last = Some(next.address);
                next
            }
        };
        if let Some((client, timeout_s)) = affinity {
            if self.affinities.len() >= CLIENTS_MAX {
                self.affinities.retain(|_, (_, expires)| *expires > now);
            }
            if self.affinities.len() < CLIENTS_MAX || self.affinities.contains_key(&client) {
                let expires = now + Duration::from_secs(timeout_s.into());
                self.affinities.insert(client, (chosen.address, expires));
            }
        }
        Some(chosen)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{service, slice, table};

    #[test]
    fn round_robin_affinity_and_failed_endpoints() {
        let affinity = json!({
            "clusterIP": "10.96.0.5", "ports": [{"port": 80}], "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10}},
        });
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4 unready"];
        let table = table([service("web", affinity)], [slice("web-1", 80, &hosts)]);
        let route = table.routes().next().unwrap();
        let mut balancer = EndpointBalancer::default();
        let start = crate::edge::ambient::now();
        let mut choose = |client: Option<u8>, failed: &[u8], seconds| {
            let address = |last: &u8| SocketAddrV4::new([10, 0, 0, *last].into(), 80);
            let demand = EndpointDemand {
                scope: EndpointScope::Cluster,
                client: client.map(|last| [192, 0, 2, last].into()),
                failed: failed.iter().map(address).collect(),
                pinned: None,
            };
            let chosen = balancer.choose(route, &demand, start + Duration::from_secs(seconds));
            chosen.map_or(0, |endpoint| endpoint.host.ip.octets()[3])
        };
        assert_eq!([0; 4].map(|_| choose(None, &[], 0)), [1, 2, 3, 1]);
        assert_eq!([0, 9, 18].map(|at| choose(Some(1), &[], at)), [2, 2, 2]);
        assert_eq!(choose(Some(1), &[], 28), 3, "the affinity has expired");
        assert_eq!(choose(Some(1), &[3], 29), 1, "its endpoint failed");
        assert_eq!(choose(Some(1), &[], 30), 1);
        assert_eq!(choose(None, &[1, 2, 3], 30), 0);
    }

    #[test]
    fn a_silent_endpoint_is_avoided_for_a_time_and_its_node_in_a_retry() {
        let spec = json!({"clusterIP": "10.96.0.5", "ports": [{"port": 80}]});
        let table = table(
            [service("web", spec)],
            [slice(
                "web-1",
                80,
                &["10.0.0.1 remote", "10.0.0.2 remote", "10.0.0.3"],
            )],
        );
        let route = table.routes().next().unwrap();
        let mut balancer = EndpointBalancer::default();
        let start = crate::edge::ambient::now();
        let silent = route.endpoints[0].address;
        balancer.mark_silent(silent, start);
        let mut choose = |failed: &[SocketAddrV4], at| {
            let demand = EndpointDemand {
                failed: failed.to_vec(),
                ..EndpointDemand::default()
            };
            [0; 3].map(|_| {
                balancer
                    .choose(route, &demand, at)
                    .unwrap()
                    .host
                    .ip
                    .octets()[3]
            })
        };
        assert_eq!(choose(&[], start), [2, 3, 2]);
        assert_eq!(choose(&[silent], start), [3, 3, 3]);
        assert_eq!(choose(&[], start + SILENT_FOR), [1, 2, 3]);
    }
}
