//! `ReplayHosts`: models the provisioners of all AgentGroups. A host registers after a fixed time, and
//! stops instantly.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::codec;
use stoa_manifests::kinds::agent_group::{HostState, LEASE_MS};
use stoa_manifests::kinds::{Agent, AgentGroup, AgentPhase};

use super::report::AgentGroupReport;
use super::to_f64;
use crate::server::ServerModel;

const HOUR_MS: f64 = 3_600_000.0;

/// The hosts of all groups.
#[derive(Debug, Default)]
pub(super) struct ReplayHosts {
    start_ms: u64,
    /// Each group's hosts, and its results so far.
    groups: BTreeMap<String, (BTreeSet<ObjectKey>, AgentGroupReport)>,
    /// The hosts that are starting, by the time at which they register.
    starting: BTreeSet<(u64, ObjectKey)>,
    next_renewal_ms: u64,
    /// The longest `idleAfter`.
    pub(super) idle_ms: u64,
}

impl ReplayHosts {
    /// Provisions the server's groups. A host takes `start_ms` to register.
    pub(super) fn new(server: &ServerModel, start_ms: u64) -> Self {
        let groups = server
            .objects
            .all("agentgroups")
            .filter_map(|group| codec::from_value::<AgentGroup>(group).ok());
        let mut hosts = Self {
            start_ms,
            ..Self::default()
        };
        for group in groups {
            hosts.idle_ms = hosts.idle_ms.max(group.spec.idle_after().ms());
            let name = group.metadata.name.unwrap_or_default();
            let report = AgentGroupReport {
                name: name.clone(),
                max: group.spec.max,
                ..AgentGroupReport::default()
            };
            hosts.groups.insert(name, (BTreeSet::new(), report));
        }
        hosts
    }

    /// Returns when the next host registers.
    pub(super) fn next_start_ms(&self) -> Option<u64> {
        self.starting.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns when the leases must be renewed.
    pub(super) fn next_renewal_ms(&self) -> Option<u64> {
        (!self.groups.is_empty()).then_some(self.next_renewal_ms)
    }

    /// Records that the current hosts have existed for `ms`.
    pub(super) fn advance(&mut self, ms: u64) {
        for (hosts, report) in self.groups.values_mut() {
            report.agent_hours += to_f64(ms.saturating_mul(hosts.len() as u64)) / HOUR_MS;
        }
    }

    /// Starts or stops the host of an Agent that has changed.
    pub(super) fn on_agent_change(&mut self, server: &mut ServerModel, agent: &Agent) {
        let group = agent.spec.group.as_ref();
        let Some((hosts, report)) = group.and_then(|group| self.groups.get_mut(&group.name)) else {
            return;
        };
        let key = ObjectKey::new("", agent.metadata.name.as_deref().unwrap_or_default());
        if agent.metadata.deletion_timestamp.is_some() {
            hosts.remove(&key);
            self.starting.retain(|(_, starting)| *starting != key);
            server
                .patch("agents", &key, &json!({"metadata": {"finalizers": []}}))
                .ok();
        } else if hosts.insert(key.clone()) {
            report.peak = report.peak.max(hosts.len());
            if agent.status.is_none() {
                report.started += 1;
                server
                    .patch(
                        "agents",
                        &key,
                        &json!({"status": {"provisioning": {"state": HostState::Started}}}),
                    )
                    .ok();
                self.starting
                    .insert((server.now_ms.saturating_add(self.start_ms), key));
            }
        }
    }

    /// Registers the hosts and renews the leases that are due.
    pub(super) fn run_due(&mut self, server: &mut ServerModel) {
        let now_ms = server.now_ms;
        while self.next_start_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, key)) = self.starting.pop_first()
        {
            let resources = server
                .objects
                .get("agents", &key)
                .map(|agent| &agent["spec"]["group"]["resources"]);
            let ready = json!({"status": {
                "phase": AgentPhase::Ready, "allocatable": resources,
                "abilities": stoa_manifests::kinds::AbilitySet::default().missing_names(),
            }});
            server.patch("agents", &key, &ready).ok();
        }
        if self.next_renewal_ms <= now_ms {
            self.next_renewal_ms = now_ms + LEASE_MS;
            let lease = json!({"status": {"provisioner": {"holder": "simulation", "renewedAt": txn::format_micro_time(now_ms)}}});
            for name in self.groups.keys() {
                server
                    .patch("agentgroups", &ObjectKey::new("", name), &lease)
                    .ok();
            }
        }
    }

    /// Returns the results of each group.
    pub(super) fn reports(self) -> Vec<AgentGroupReport> {
        self.groups
            .into_values()
            .map(|(_, report)| report)
            .collect()
    }
}
