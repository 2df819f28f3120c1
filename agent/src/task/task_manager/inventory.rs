//! The inventory of runs that the agent sends to a restored cluster. Such a cluster's state is
//! older than the agent's.

use k8s_openapi::api::core::v1::Container;
use stoa_manifests::duration::Span;
use stoa_manifests::restore::{KnownPod, with_reported_fields};
use stoa_manifests::wire::KnownRun;
use stoa_runtime::container_spec::ContainerRole;
use stoa_runtime::{RunId, StopReason};

use super::TaskManager;
use crate::task::run::RunState;
use crate::task::run_entry::RunEntry;

impl TaskManager {
    /// Returns the latest run of each task, for a cluster that this agent has not reported to yet.
    /// Also forgets all stored statuses, so that nothing is reported until the new cluster has
    /// listed its tasks.
    pub fn inventory(&mut self) -> Vec<KnownRun> {
        self.awaits_list = true;
        self.is_batch_outdated = self.in_flight;
        self.runs
            .values_mut()
            .for_each(RunEntry::reset_for_new_cluster);
        self.known_runs()
    }

    /// Like [`Self::inventory`], for an agent that has reported to another cluster before.
    pub fn inventory_after_restore(&mut self) -> Vec<KnownRun> {
        self.is_list_restored = true;
        self.inventory()
    }

    /// Whether the cluster that got the inventory has the true status of each task that it lists.
    #[must_use]
    pub fn has_reported_inventory(&self) -> bool {
        !self.awaits_list && !self.in_flight && !self.runs.values().any(RunEntry::has_unsent_status)
    }

    /// Returns the latest run of each task.
    #[must_use]
    pub(crate) fn known_runs(&self) -> Vec<KnownRun> {
        let mut known: Vec<KnownRun> = Vec::new();
        for (id, entry) in &self.runs {
            // The checkpoint, and with it the task's name, was lost in a power failure.
            if entry.spec.name.is_empty() {
                continue;
            }
            // The runs of a task are adjacent and sorted by attempt.
            if known.last().is_some_and(|last| last.uid == id.uid()) {
                known.pop();
            }
            known.push(known_run(id, entry));
        }
        known
    }

    /// Whether the run was reported to a previous cluster, and the agent's current cluster has not
    /// listed the run's task yet.
    pub(super) fn is_foreign(&self, id: &RunId) -> bool {
        self.runs.get(id).is_some_and(|entry| entry.is_foreign)
    }
}

fn known_run(id: &RunId, entry: &RunEntry) -> KnownRun {
    let containers = entry.spec.container_spec.as_ref();
    KnownRun {
        namespace: entry.spec.namespace.clone(),
        name: entry.spec.name.clone(),
        uid: id.uid().to_owned(),
        attempt: id.attempt(),
        is_over: entry.run.is_over(),
        started_us: started_us(&entry.run),
        reservation: entry.spec.reservation.clone(),
        pool: entry.spec.pool.clone(),
        revocable: entry.spec.limits.is_idle,
        max_run_time: containers.and_then(|run| run.run_max_ms.map(Span::from_ms)),
        max_grace_period: entry.spec.grace_max_ms.map(Span::from_ms),
        ports: containers
            .iter()
            .flat_map(|run| run.ports.clone())
            .collect(),
        pod: known_pod(entry),
    }
}

fn known_pod(entry: &RunEntry) -> Option<KnownPod> {
    let run = entry.spec.container_spec.as_ref()?;
    let containers = |roles: &[ContainerRole]| {
        run.containers
            .iter()
            .filter(|container| roles.contains(&container.role))
            .map(|container| with_reported_fields(Container::default(), &container.spec))
            .collect()
    };
    let origin = entry.spec.origin.clone()?;
    // Its Job would count it as failed and run it again, even a Job that its CronJob has replaced.
    let is_cancelled = origin.workload.starts_with("Job/")
        && stop_reason(&entry.run) == Some(StopReason::Requested);
    Some(KnownPod {
        origin,
        uid: run.pod.as_ref()?.uid.clone(),
        is_abandoned: entry.is_abandoned || is_cancelled,
        init_containers: containers(&[ContainerRole::Init, ContainerRole::Sidecar]),
        containers: containers(&[ContainerRole::Main]),
    })
}

fn stop_reason(run: &RunState) -> Option<StopReason> {
    match run {
        RunState::Killing { kill, .. } => Some(kill.stop),
        RunState::Launching { kill, .. } => kill.as_ref().map(|kill| kill.stop),
        RunState::Aborting { stop } => Some(*stop),
        RunState::Accepted { kill } => *kill,
        RunState::Ended { killed, .. } | RunState::Reported { killed, .. } => *killed,
        RunState::Waiting { .. }
        | RunState::Held
        | RunState::Fetching { .. }
        | RunState::Running { .. } => None,
    }
}

fn started_us(run: &RunState) -> Option<i64> {
    match run {
        RunState::Running { started } | RunState::Killing { started, .. } => Some(started.at_us),
        RunState::Ended { end, .. } => end.started_us,
        RunState::Reported { end, .. } => end.as_ref()?.started_us,
        RunState::Waiting { .. }
        | RunState::Accepted { .. }
        | RunState::Held
        | RunState::Fetching { .. }
        | RunState::Launching { .. }
        | RunState::Aborting { .. } => None,
    }
}
