//! Which Pods and Tasks of this agent receive traffic from Services, or did a moment ago.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_services::{ServicePortId, ServicePortRoute};

/// How long a removal is remembered. The agent learns of a deletion and of the endpoint's removal on
/// different watches, in any order, and no stop signal waits longer than this after a removal.
const REMOVAL_KEPT_MS: u64 = 5_000;

/// Whether a Pod or Task receives new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalEndpointState {
    /// It has not been a ready endpoint lately.
    Absent,
    /// The endpoint gets new connections.
    Ready,
    /// It receives none from the agents that have reached this revision.
    RemovedAt(u64),
}

/// The ready endpoints on this agent's node, except those of Services without a selector. A program
/// that writes its own Endpoints, such as Patroni, removes its address only after the stop signal.
#[derive(Debug, Default)]
pub struct LocalEndpoints {
    /// The uids of each Service port's endpoints.
    by_port: BTreeMap<ServicePortId, BTreeSet<String>>,
    /// The number of Service ports of each uid.
    counts: BTreeMap<String, usize>,
    /// The revision and the time of recent removals.
    removed: BTreeMap<String, (u64, u64)>,
}

impl LocalEndpoints {
    /// Takes the routes that have changed up to `revision`.
    pub fn update(
        &mut self,
        ports: &[(ServicePortId, Option<Arc<ServicePortRoute>>)],
        revision: u64,
        now_ms: u64,
    ) {
        self.removed
            .retain(|_, (_, at_ms)| now_ms < *at_ms + REMOVAL_KEPT_MS);
        for (id, route) in ports {
            let managed = route.iter().filter(|route| !route.is_manual);
            let all = managed.flat_map(|route| &route.endpoints);
            let ready =
                all.filter(|one| one.is_local() && one.host.is_ready && !one.host.is_terminating);
            let uids: BTreeSet<_> = ready
                .filter_map(|one| one.host.target_uid.clone())
                .collect();
            for uid in &uids {
                *self.counts.entry(uid.clone()).or_default() += 1;
            }
            for uid in self.by_port.remove(id).unwrap_or_default() {
                match self.counts.remove(&uid) {
                    Some(count @ 2..) => _ = self.counts.insert(uid, count - 1),
                    Some(_) | None => _ = self.removed.insert(uid, (revision, now_ms)),
                }
            }
            if !uids.is_empty() {
                self.by_port.insert(id.clone(), uids);
            }
        }
    }

    /// Returns true if no Pod or Task is or was an endpoint.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty() && self.removed.is_empty()
    }

    /// Returns the state of the Pod or Task with this uid.
    pub fn state(&self, uid: &str, now_ms: u64) -> LocalEndpointState {
        match self.removed.get(uid) {
            _ if self.counts.contains_key(uid) => LocalEndpointState::Ready,
            Some((revision, at_ms)) if now_ms < at_ms + REMOVAL_KEPT_MS => {
                LocalEndpointState::RemovedAt(*revision)
            }
            Some(_) | None => LocalEndpointState::Absent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LocalEndpointState::{Absent, Ready, RemovedAt};
    use super::*;
    use crate::service_rules::tests::route;

    #[test]
    fn an_endpoint_is_removed_when_its_last_service_has_removed_it() {
        let port = |name: &str, endpoints: &[&str]| {
            let route = route(name, 7, endpoints);
            [(route.id.clone(), Some(Arc::new(route)))]
        };
        let local = "10.192.0.2:80";
        let remote = "10.192.8.2:80";
        let mut all = LocalEndpoints::default();
        all.update(&port("a", &[local, remote]), 1, 0);
        all.update(&port("b", &[local]), 2, 0);
        all.update(&port("b", &[local]), 3, 0);
        assert_eq!([all.state(local, 0), all.state(remote, 0)], [Ready, Absent]);
        all.update(&port("a", &[remote]), 4, 0);
        assert_eq!(all.state(local, 0), Ready);
        all.update(&port("b", &[]), 5, 10);
        assert_eq!(all.state(local, 20), RemovedAt(5));
        assert_eq!(all.state(local, 10 + REMOVAL_KEPT_MS), Absent);
        all.update(&[], 6, 10 + REMOVAL_KEPT_MS);
        assert!(all.is_empty());
    }

    #[test]
    fn a_stop_waits_only_for_the_services_that_have_a_selector() {
        let local = "10.192.0.2:80";
        let port = |name: &str, is_manual, endpoints: &[&str]| {
            let mut route = route(name, 7, endpoints);
            route.is_manual = is_manual;
            [(route.id.clone(), Some(Arc::new(route)))]
        };
        let mut all = LocalEndpoints::default();
        all.update(&port("primary", true, &[local]), 1, 0);
        assert_eq!(all.state(local, 0), Absent);
        all.update(&port("members", false, &[local]), 2, 0);
        assert_eq!(all.state(local, 0), Ready);
        all.update(&port("members", false, &[]), 3, 0);
        assert_eq!(all.state(local, 0), RemovedAt(3));
    }
}
