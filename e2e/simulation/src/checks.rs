//! What must hold in every run. The checks read only the stored objects and the modelled processes,
//! and share no code with the controllers.

mod claims;
mod jobs;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::fields::{has_condition, text};
use crate::host::SimulatedHost;
use crate::scenario::{ScenarioKind, VERSION_LABEL, WORKLOAD};
use crate::server::{SimulatedServer, StoredChange};
use crate::transport::ApiClient;
use claims::ClaimOwnerLedger;
use jobs::JobLedger;
use rollout::RolloutBounds;

/// What the checks read from a Pod.
#[derive(Clone, Debug, Default)]
struct PodFacts {
    name: String,
    /// The uid of its controller.
    owner: String,
    version: String,
    phase: String,
    /// Whether it is ready and not being deleted.
    is_available: bool,
    is_deleted: bool,
    /// Whether it was evicted, for example from an unreachable node.
    is_disrupted: bool,
    is_placed: bool,
    has_finalizer: bool,
    gang_size: usize,
}

/// A Pod before and after a transaction. A removed Pod counts as deleted.
struct PodTransition {
    uid: String,
    old: PodFacts,
    new: PodFacts,
}

#[derive(Debug)]
pub(crate) struct InvariantChecker {
    pub kind: ScenarioKind,
    /// The Pods that exist, by uid.
    pods: BTreeMap<String, PodFacts>,
    /// `None` until the workload has first been complete.
    rollout: Option<RolloutBounds>,
    jobs: JobLedger,
    claims: ClaimOwnerLedger,
}

pub(crate) fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

impl PodFacts {
    fn new(pod: &Value, is_removed: bool) -> Self {
        let metadata = &pod["metadata"];
        let is_deleted = is_removed || metadata["deletionTimestamp"].is_string();
        let gang_size = text(&metadata["annotations"]["stoa.dev/gang-size"]);
        Self {
            name: text(&metadata["name"]),
            owner: text(&metadata["ownerReferences"][0]["uid"]),
            version: text(&metadata["labels"][VERSION_LABEL]),
            phase: text(&pod["status"]["phase"]),
            is_available: !is_deleted && has_condition(pod, "Ready"),
            is_deleted,
            is_disrupted: has_condition(pod, "DisruptionTarget"),
            is_placed: pod["status"]["startTime"].is_string(),
            has_finalizer: !is_removed && metadata["finalizers"][0].is_string(),
            gang_size: gang_size.parse().unwrap_or(0),
        }
    }

    fn is_active(&self) -> bool {
        !self.is_deleted && !matches!(&*self.phase, "Succeeded" | "Failed")
    }
}

/// No name of a Pod has two processes. Only a StatefulSet uses a name again.
pub(crate) fn check_processes(hosts: &[SimulatedHost]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    let mut running = hosts.iter().flat_map(SimulatedHost::running_pods);
    running.try_for_each(|name| ensure(names.insert(name), || format!("{name} runs twice")))
}

impl CommitChecker for InvariantChecker {
    fn check_commit(
        &mut self,
        client: ApiClient,
        changes: &[StoredChange],
        server: &SimulatedServer,
    ) -> Result<(), String> {
        self.claims.check(changes, server)?;
        let pods = changes.iter().filter(|it| it.object.plural == "pods");
        let transitions: Vec<_> = pods.map(|change| self.observe_pod(change)).collect();
        if self.kind.is_batch() {
            return self.jobs.check(&transitions, changes);
        }
        let workload = server.get(self.kind.plural(), WORKLOAD);
        let workload = workload.filter(|it| it["metadata"]["deletionTimestamp"].is_null());
        match self.rollout.as_mut().zip(workload) {
            Some((bounds, workload)) => {
                let agents = changes.iter().filter(|it| it.object.plural == "agents");
                let phases = agents.map(|it| &it.object.value()["status"]["phase"]);
                bounds.observe_lost_agents(phases.filter(|it| *it == "Unreachable").count());
                bounds.observe(client, &transitions, workload);
                bounds.check(&self.pods)
            }
            None => Ok(()),
        }
    }
}

impl InvariantChecker {
    pub(crate) fn new(kind: ScenarioKind) -> Self {
        Self {
            kind,
            pods: BTreeMap::new(),
            rollout: None,
            jobs: JobLedger::default(),
            claims: ClaimOwnerLedger::default(),
        }
    }

    fn observe_pod(&mut self, change: &StoredChange) -> PodTransition {
        let pod = change.object.value();
        let (uid, new) = (
            text(&pod["metadata"]["uid"]),
            PodFacts::new(pod, change.is_removal),
        );
        let old = if change.is_removal {
            self.pods.remove(&uid)
        } else {
            self.pods.insert(uid.clone(), new.clone())
        };
        let old = old.unwrap_or_default();
        PodTransition { uid, old, new }
    }

    /// Called while the controllers know the current state. If the workload is complete, earlier
    /// faults and changes of scale no longer excuse anything.
    pub(crate) fn on_idle(&mut self, server: &SimulatedServer) {
        let workload = server.get(self.kind.plural(), WORKLOAD);
        if let Some(workload) = workload.filter(|_| !self.kind.is_batch())
            && rollout::check_complete(self.kind, workload, &self.pods).is_ok()
        {
            self.rollout = Some(RolloutBounds::new(self.kind, workload));
        }
    }

    /// Checks that the workload has its final state, and that the processes are those of its Pods.
    pub(crate) fn check_converged(
        &self,
        server: &SimulatedServer,
        hosts: &[SimulatedHost],
    ) -> Result<(), String> {
        match server.get(self.kind.plural(), WORKLOAD) {
            Some(workload) if workload["metadata"]["deletionTimestamp"].is_string() => {
                return Err("the workload is still being deleted".to_owned());
            }
            Some(_) if self.kind.is_batch() => self.jobs.check_finished(server, &self.pods)?,
            Some(workload) => rollout::check_complete(self.kind, workload, &self.pods)?,
            None => ensure(self.pods.is_empty(), || format!("{:?} remain", self.pods))?,
        }
        claims::check_settled(server)?;
        let running = hosts.iter().flat_map(SimulatedHost::running);
        let running: BTreeSet<_> = running.map(|(_, name)| name).collect();
        let active = self.pods.values().filter(|pod| pod.is_active());
        let active: BTreeSet<_> = active.map(|pod| pod.name.as_str()).collect();
        ensure(running == active, || {
            format!("the processes are {running:?}, but the Pods {active:?}")
        })
    }
}

/// Judges the state after each transaction.
pub(crate) trait CommitChecker {
    fn check_commit(
        &mut self,
        client: ApiClient,
        changes: &[StoredChange],
        server: &SimulatedServer,
    ) -> Result<(), String>;

    /// Judges the hosts after each step.
    fn check_step(
        &mut self,
        hosts: &mut [SimulatedHost],
        _server: &SimulatedServer,
        _now_ms: u64,
    ) -> Result<(), String> {
        check_processes(hosts)
    }
}
