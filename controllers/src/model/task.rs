//! `CachedTask`: a parsed Task.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{ClaimReference, Eviction};
use stoa_manifests::lifecycle::{TaskState, UnreachableTimeout};
use stoa_manifests::resources::{Milli, Resources};

use super::{CachedMeta, Dependant, ObjectKey, ObjectKeyExt, ObjectName, TaskShape};
use crate::time::UnixMillis;

/// The label that the Pods of one Job share.
pub(super) const JOB_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";

/// A parsed Task.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedTask {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The framework that the task belongs to.
    pub framework: ObjectKey,
    /// The task's inputs to placement. The cache shares one instance among tasks with equal inputs.
    pub shape: Arc<TaskShape>,
    /// The resources charged for the current or last run, if the spec has changed since.
    pub bound_resources: Option<Resources>,
    /// The claims that the task mounts.
    pub claims: Vec<ClaimReference>,
    /// The part of its disk that is for the Volumes that its binding creates. It is charged to the
    /// task until the cache has those Volumes.
    pub new_volume_disk: Milli,
    /// When the task was submitted, in Unix microseconds.
    pub queued_us: i64,
    /// Higher values go first in a `Priority` queue.
    pub priority: i32,
    /// Of its framework's tasks with equal priority, the one with the lowest is preempted first.
    pub preemption_cost: i32,
    /// Whether the task waits instead of preempting.
    pub never_preempts: bool,
    /// The agent that its external scheduler has chosen. Set only while the task is pending.
    pub choice: Option<Arc<CachedChoice>>,
    /// Whether this is a placeholder whose size is a guess, so that a smaller one may do.
    pub is_guess: bool,
    /// The price that the task bids for its resources.
    pub bid: f64,
    /// Expected duration of a run, if specified.
    pub expected_duration: Option<Span>,
    /// How long it is kept after its end, if it sets that.
    pub ttl: Option<Span>,
    /// When its run ended, or `EPOCH` if it has not.
    pub ended_at: UnixMillis,
    /// The time limit that its agent enforces. Until the task is bound, without that of its pool.
    pub max_run_time: Option<Span>,
    /// Set if the current run is in held capacity, has a price, or gets less time than its spec requests.
    pub terms: Option<Box<CachedRunTerms>>,
    /// Set if it has parents, or waits for those of its group.
    pub dependant: Option<Box<Dependant>>,
    /// When the current or last run was bound, or `EPOCH` if none was.
    pub bound_at: UnixMillis,
    /// Set if the task has had an earlier run.
    pub requeue: Option<Box<CachedRequeue>>,
    /// When the current run started, or else when it was bound.
    pub started_at: UnixMillis,
    /// Whether the restart policy is `Always`, so that the task never ends by itself.
    pub is_service: bool,
    /// Whether consolidation may move it, if its annotations say so.
    pub allows_consolidation: Option<bool>,
    /// Why the last run was evicted, if the task is pending for that reason.
    pub requeued_by: Option<RequeueCause>,
    /// Labels, matched by disruption budgets and inter-task affinity.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Whether the task restarts when its run is stopped for a reason other than its own failure,
    /// such as an eviction. For a pilot: whether its indexes then run again.
    pub restarts: bool,
    /// Whether the status records the spec digest and charged resources of the current or last run.
    pub has_process_status: bool,
    /// Readiness. True unless reported as false.
    pub ready: bool,
    /// The current or last eviction.
    pub eviction: Option<Eviction>,
    /// The task group that the task starts together with, if any.
    pub group: Option<ObjectKey>,
    /// The agent that the task is bound to, if any.
    pub agent: Option<ObjectName>,
    /// The reservation that the task uses, if any.
    pub reservation: Option<ObjectKey>,
    /// For a run with several sources: the reserved part of its resources.
    pub reserved: super::ReservedParts,
    /// The pool that is charged. `None` means the framework's default pool, as for a pending task.
    pub pool: Option<ObjectName>,
    /// Lifecycle state.
    pub state: TaskState,
    /// Number of earlier attempts.
    pub attempt: u32,
    /// Earliest time at which the task may be placed.
    pub not_before: UnixMillis,
    /// The time at which the current retry backoff should end. Set only if that backoff is longer
    /// than the spec allows.
    pub capped_backoff_end: Option<UnixMillis>,
    /// Whether the last run was started from an older spec.
    pub outdated: bool,
    /// Whether `spec.killed` is set.
    pub killed: bool,
    /// When to retry, if the run has ended and another follows.
    pub retry_at: Option<UnixMillis>,
    /// How long the task tolerates an unreachable agent.
    pub unreachable_timeout: UnreachableTimeout,
    /// Whether its spec says that it waits for an unreachable agent without a limit.
    pub waits_for_agent: bool,
    /// The time between its stop signal and SIGKILL, if its spec has one.
    pub grace: Option<Span>,
    /// The attempt number from which the `retry` policy starts counting. Set only if the last run
    /// was lost together with its agent.
    pub retry_base_attempt: Option<u32>,
    /// Whether the run just ended and is retried immediately. If so, the task's resources stay
    /// charged until it is pending again.
    pub retries_now: bool,
    /// Hash of the explanation in `status.waiting`.
    pub explanation_hash: Option<u64>,
    /// The error message, if the task's resource request is invalid.
    pub request_error: Option<String>,
    /// The status message of the current or last run, or else its reason.
    pub status_text: Option<String>,
    /// Whether the current or last run has started, once that is known.
    pub start: Option<StartOutcome>,
    /// Exit code of the last run.
    pub exit_code: Option<i32>,
    /// The submitter as whose account the next run executes, if it does.
    pub host_account: Option<ObjectName>,
    /// The account of the last run, if that has failed because its host lacks the account.
    pub missing_account: Option<ObjectName>,
    /// The acknowledgement state, which determines when the task can be removed. Set only for a
    /// task of a Mesos framework.
    pub mesos: Option<MesosAckState>,
    /// Set if its Mesos framework has launched it, and a limit has not let it start yet.
    pub waiting_launch: Option<Box<WaitingLaunch>>,
    /// The Task of its Mesos executor. For an executor, its own name.
    pub executor: Option<ObjectName>,
    /// Whether it is a pilot of an array. Its time limit and its expected duration are then those of one index.
    pub is_pilot: bool,
    /// Set only for the task of a Pod.
    pub pod: Option<Box<CachedPodSettings>>,
}

/// The end of a task's previous run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedRequeue {
    /// The last state of that run.
    pub ended_as: TaskState,
    /// When the task became pending again.
    pub at: UnixMillis,
    /// Whether the task keeps off the agents on which it could not start.
    pub avoids_agents: bool,
}

/// What a run has shown about the ability of its agent to start it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOutcome {
    /// Its command has run.
    Started,
    /// It could not start, and another agent is tried.
    Refused,
    /// It could not start, and that is its result.
    Failed,
}

/// A parsed `status.choice`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CachedChoice {
    /// The only agent that the task may be bound to.
    pub agent: ObjectName,
    /// The only pool that may be charged, if the scheduler has named one.
    pub pool: Option<ObjectName>,
    /// Whether tasks may be evicted for it.
    pub may_preempt: bool,
    /// Whether the agent is offered for the task, which the allocator then does not bind.
    pub as_offer: bool,
}

/// What was decided about a run when it was bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CachedRunTerms {
    /// When the work for which its capacity is held was expected to need it.
    pub backfill_until: Option<UnixMillis>,
    /// What an hour of the run costs, in millionths.
    pub price_millionths: i64,
    /// Whether the run was adopted after a restore, which has lost its price.
    pub is_price_lost: bool,
    /// The bound of its grace period, if the task's own differs. A shorter one can be raised to it again.
    pub grace_max: Option<Span>,
    /// The time limit that the spec requests, if that of the run is shorter.
    pub wanted_limit: Option<Span>,
}

/// What the accept of a waiting launch has decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingLaunch {
    /// The agent of the offer.
    pub agent: ObjectName,
    /// The pool of the offer.
    pub pool: ObjectName,
    /// The Mesos task group with which it starts.
    pub group: Option<ObjectName>,
    /// Its `spec.limits`, which quotas count.
    pub limits: Resources,
}

/// What the controllers need to know about a task's Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedPodSettings {
    /// The Pod's uid.
    pub uid: String,
    /// Whether the Pod must not be placed yet.
    pub gated: bool,
    /// Whether another scheduler has chosen its node.
    pub is_scheduled_by_other: bool,
    /// Its rank, if it is to learn the hosts of its gang.
    pub rank: Option<u32>,
    /// The workload that replaces the Pod when it is deleted, as `Kind/name`.
    pub replaced_by: Option<ObjectName>,
    /// Whether its containers restart, so that it may never end by itself.
    pub restarts: bool,
    /// The number of Pods that start together, if the Pod belongs to a gang.
    pub gang_size: Option<usize>,
    /// The PodGroup that defines the gang. The size is 0 while that does not exist.
    pub pod_group: Option<ObjectName>,
    /// The deadline of its Job.
    pub job_deadline: Option<Span>,
    /// When the Pod ended, in Unix microseconds.
    pub finished_us: Option<i64>,
}

/// The eviction after which a task is pending again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequeueCause {
    /// Preemption by priority or for a fair share.
    Preemption,
    /// Preemption for a guarantee.
    Reclaim,
    /// A drain, a reservation or defragmentation.
    Move,
}

/// Whether a Mesos framework has acknowledged a task's status updates, and when the task finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MesosAckState {
    /// Whether the framework has acknowledged every status update.
    pub all_acked: bool,
    /// When the task finished, or `EPOCH` if unknown.
    pub finished_at: UnixMillis,
}

impl CachedTask {
    /// Whether the task takes a Pod address. The tasks of an executor use the executor's.
    pub(crate) fn has_address(&self) -> bool {
        self.shape.is_bridged
            && self
                .executor
                .as_ref()
                .is_none_or(|executor| *executor == self.key.name)
    }

    /// Whether the task is a Mesos executor. Its tasks count against `maxRunning`, and it does not.
    pub(crate) fn is_executor(&self) -> bool {
        self.executor.as_ref() == Some(&self.key.name)
    }

    /// Whether the task is no object, but stands for what a framework or a reservation wants.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.meta.version == 0 && self.key.placeholder_owner().is_some()
    }

    /// Whether the task holds resources on an agent.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.agent.is_some() && self.state.is_active()
    }

    /// Returns the resources that the task holds on its agent. A spec change only affects the next
    /// run.
    #[must_use]
    pub fn charged_resources(&self) -> &Resources {
        self.bound_resources
            .as_ref()
            .unwrap_or(&self.shape.resources)
    }

    /// Whether the run takes resources from a reservation.
    #[must_use]
    pub(crate) fn is_reserved(&self) -> bool {
        self.reservation.is_some() || !self.reserved.is_empty()
    }

    /// Whether the task is the Pod of a DaemonSet.
    #[must_use]
    pub(crate) fn is_daemon(&self) -> bool {
        self.workload_kind() == Some("DaemonSet")
    }

    /// Returns a copy of the task that requests these resources.
    #[must_use]
    pub(crate) fn with_request(&self, resources: Resources) -> Arc<Self> {
        let mut task = self.clone();
        Arc::make_mut(&mut task.shape).resources = resources;
        Arc::new(task)
    }

    /// Whether the task mounts the Volume.
    #[must_use]
    pub(crate) fn mounts(&self, volume: &ObjectKey) -> bool {
        let rules = self.shape.rules.as_deref();
        rules.is_some_and(|rules| rules.volumes.contains(volume))
    }

    /// Returns the keys of the claims that the task mounts.
    pub(crate) fn claim_keys(&self) -> impl Iterator<Item = ObjectKey> {
        let claims = self.claims.iter();
        claims.map(|claim| self.key.sibling(&claim.claim_name))
    }

    /// Returns the task's state if it has terminated permanently.
    #[must_use]
    pub(crate) fn final_state(&self) -> Option<TaskState> {
        let last = self.retry_at.is_none() || self.meta.deleting;
        (self.state.is_terminal() && last).then_some(self.state)
    }

    /// Whether the task does not run now, and is going to: it is pending, or its run has ended and another follows.
    pub(crate) fn awaits_run(&self) -> bool {
        !self.is_active() && self.final_state().is_none() && !self.meta.deleting && !self.killed
    }

    /// Returns the time at which the task started to wait: its creation, or the end of its backoff.
    #[must_use]
    pub(crate) fn wait_start(&self) -> UnixMillis {
        self.not_before.max(self.meta.created_at)
    }

    /// Whether the current run is being killed, deleted or evicted.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.killed || self.meta.deleting || self.is_evicting()
    }

    /// Whether the current or last run was evicted.
    #[must_use]
    pub(crate) fn is_evicting(&self) -> bool {
        let eviction = self.eviction.as_ref();
        eviction.is_some_and(|eviction| eviction.attempt == self.attempt)
    }

    /// Whether the current run is being evicted to make room for another task.
    #[must_use]
    pub(crate) fn is_being_preempted(&self) -> bool {
        let reason = self.eviction.as_ref().map(|eviction| &*eviction.reason);
        self.is_evicting() && matches!(reason, Some("Preempted" | "Reclaimed"))
    }

    /// Returns the uid of the TaskGroup that has created the task, whether or not that exists.
    pub(crate) fn group_uid(&self) -> Option<&str> {
        let group = self.group.as_ref()?;
        let mut owners = self.meta.owners.iter();
        let owner = owners.find(|owner| owner.kind == "TaskGroup" && owner.name == group.name)?;
        Some(&owner.uid)
    }

    /// Returns the size of the gang of the task's Pod, if it has one.
    #[must_use]
    pub(crate) fn gang_size(&self) -> Option<usize> {
        self.pod.as_ref()?.gang_size
    }

    /// Returns the workload that replaces the task's Pod, under a name that no object can have.
    #[must_use]
    pub(crate) fn workload(&self) -> Option<ObjectKey> {
        Some(self.key.sibling(self.pod.as_ref()?.replaced_by.as_ref()?))
    }

    /// Like [`Self::workload`], and also for the Pod or the pilot of a Job.
    #[must_use]
    pub(crate) fn controller(&self) -> Option<ObjectKey> {
        if self.pod.is_none() && !self.is_pilot {
            return None;
        }
        let job = || self.labels.get(JOB_UID_LABEL);
        self.workload()
            .or_else(|| Some(self.key.sibling(&format!("Job/{}", job()?))))
    }

    /// Returns the kind of the workload that replaces the task's Pod.
    #[must_use]
    pub(crate) fn workload_kind(&self) -> Option<&str> {
        Some(self.pod.as_ref()?.replaced_by.as_ref()?.split_once('/')?.0)
    }

    /// Whether the task's Pod is one of the interchangeable replicas of a workload.
    #[must_use]
    pub(crate) fn is_replica(&self) -> bool {
        matches!(
            self.workload_kind(),
            Some("Deployment" | "ReplicaSet" | "ReplicationController")
        )
    }

    /// Returns the name of the PodGroup of the task's Pod.
    #[must_use]
    pub(crate) fn pod_group(&self) -> Option<&ObjectName> {
        self.pod.as_ref()?.pod_group.as_ref()
    }

    /// Whether the task is pending and eligible for placement.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        let is_gated = self.pod.as_ref().is_some_and(|pod| pod.gated) || self.awaits_parents();
        self.state == TaskState::Pending && !self.meta.deleting && !self.killed && !is_gated
    }
}
