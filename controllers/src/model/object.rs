//! The parsed objects.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Taint, Toleration};
use stoa_manifests::condition::Condition;
use stoa_manifests::duration::Span;
use stoa_manifests::feasibility::AgentProperties;
use stoa_manifests::kinds::agent::{DISK_PRESSURE, starts_failing};
use stoa_manifests::kinds::agent_group::{HostProvisioning, HostState, is_borrowed};
use stoa_manifests::kinds::pool::BidBudget;
use stoa_manifests::kinds::{
    AgentPhase, Drain, GroupPlacement, Launched, Maintenance, OfferPhase, Preemption, QueuePolicy,
    RunTime, Strategy, TaskGroupSpec, TaskGroupStatus,
};
use stoa_manifests::resources::{Milli, Resources};

use super::{CachedMeta, DeclaredTasks, Dependant, ObjectKey, ObjectName, ReservedParts};
use crate::time::UnixMillis;

/// Reason on an agent's `Ready` condition when the agent shuts down and stops its tasks.
const STOPPED_REASON: &str = "Stopped";

/// A parsed ResourcePool.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedPool {
    /// Dotted name.
    pub name: ObjectName,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Weight in thousandths.
    pub weight_milli: u64,
    /// The bounds of a weight that follows past usage, in thousandths.
    pub weight_range_milli: Option<(u64, u64)>,
    /// Breaks ties between siblings with equal shares.
    pub priority: i32,
    /// Queue ordering policy.
    pub policy: QueuePolicy,
    /// A pending task moves up one step of queue rank each time it has waited this long. `None`
    /// disables ageing.
    pub ageing: Option<Span>,
    /// Minimum bid, if the pool orders tasks by bid.
    pub reserve_price: f64,
    /// What each namespace may spend on bids.
    pub budget: Option<BidBudget>,
    /// Its own time limits, without those of its ancestors.
    pub run_time: RunTime,
    /// The maximum number of running tasks in it and its descendants.
    pub max_running: Option<usize>,
    /// How to choose among the agents that fit.
    pub placement: Strategy,
    /// Preemption policy.
    pub preemption: Preemption,
    /// Whether tasks of this pool and its descendants may preempt down to fair shares.
    pub preempts_for_share: bool,
    /// The half-life of the pool's past usage, if it sets one.
    pub half_life: Option<Span>,
    /// Whether tasks of this pool and its descendants may be moved for defragmentation.
    pub defragments: bool,
    /// Whether a Job does not count an evicted Pod as a failure.
    pub ignores_disruptions: bool,
    /// Whether all its tasks and offers may get revocable CPUs.
    pub is_revocable: bool,
    /// Whether other pools may borrow the unused part of the guarantee.
    pub lends: bool,
    /// Guaranteed resources.
    pub guarantees: Resources,
    /// Limits by resource, in thousandths. Zero is a valid limit.
    pub limits: BTreeMap<String, i64>,
    /// The taints that the pool's tasks and offers tolerate.
    pub tolerations: Vec<Toleration>,
    /// The tasks that each external framework of the pool wants, unless it declares its own.
    pub framework_demand: Option<DeclaredTasks>,
    /// The namespaces that may use this pool and its descendants. Empty if the pool lists none.
    pub namespaces: Vec<String>,
    /// Status as stored.
    pub status: stoa_manifests::kinds::ResourcePoolStatus,
}

/// A parsed TaskGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedGroup {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Whether the members must share an agent.
    pub placement: GroupPlacement,
    /// The spec, from which the member tasks are created.
    pub spec: TaskGroupSpec,
    /// `metadata.generation`.
    pub generation: Option<i64>,
    /// Status as stored.
    pub status: TaskGroupStatus,
    /// Set if it has parents.
    pub dependant: Option<Box<Dependant>>,
}

impl CachedGroup {
    /// Whether any member has been placed. From then on, members start individually.
    #[must_use]
    pub fn has_started(&self) -> bool {
        let phase = self.status.phase.as_deref();
        phase.is_some_and(|phase| phase != "Pending")
    }

    /// Returns the number of members that must start together, excluding those already killed or
    /// deleted.
    #[must_use]
    pub(crate) fn gang_size(&self) -> usize {
        let members = self.status.members.iter();
        let ended: Vec<&str> = members
            .filter(|member| member.ended.is_some())
            .map(|member| &*member.name)
            .collect();
        let entries = self.spec.tasks.iter();
        entries
            .filter(|entry| !ended.contains(&&*entry.name))
            .count()
    }
}

/// A cached Volume.
pub(crate) type CachedVolume = super::RawObject<stoa_manifests::kinds::VolumeObject>;

/// A parsed Offer.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedOffer {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The framework that the offer was made to.
    pub framework: ObjectKey,
    /// Other frameworks that may accept the offer.
    pub shared_with: Vec<ObjectKey>,
    /// The framework from `shared_with` that accepted the offer, if any.
    pub accepted_by: Option<ObjectKey>,
    /// The pool that is charged.
    pub pool: ObjectName,
    /// The agent whose resources are offered.
    pub agent: ObjectName,
    /// The offered resources. If several offers were accepted together, the sum of all of them.
    pub resources: Resources,
    /// The reservation that the resources come from, if any.
    pub reservation: Option<ObjectKey>,
    /// For an offer with several sources: the reserved part of `resources`.
    pub reserved: ReservedParts,
    /// The Reservations and Volumes that took resources of the offer.
    pub conversions: Vec<stoa_manifests::kinds::Conversion>,
    /// Expiry time, if any.
    pub expires_at: Option<UnixMillis>,
    /// Lifecycle phase.
    pub phase: OfferPhase,
    /// Tasks launched with the offer.
    pub launched: Vec<Launched>,
    /// If the offer was accepted together with others, the main offer, which lists the launched
    /// tasks.
    pub accepted_with: Option<ObjectKey>,
    /// Duration of the decline filter.
    pub refuse_for: Span,
}

/// A parsed Agent.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedAgent {
    /// Name.
    pub name: ObjectName,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Liveness phase.
    pub phase: AgentPhase,
    /// When the phase last changed. It is never later than the time at which
    /// the controllers observed the change, in case the writer's clock was ahead.
    pub since: UnixMillis,
    /// Identifies the agent process that registered last.
    pub boot_id: Option<String>,
    /// The host in its address, or else its name. Mesos offers call this `hostname`.
    pub hostname: String,
    /// The IP address of `hostname`, if that is a name.
    pub ip: Option<String>,
    /// Cordoned.
    pub unschedulable: bool,
    /// What constraints match: the agent's attributes and the labels of its Node.
    pub attributes: BTreeMap<String, String>,
    /// The agent's own attributes, which offers list.
    pub offered_attributes: BTreeMap<String, String>,
    /// The features that the agent supports.
    pub abilities: stoa_manifests::kinds::AbilitySet,
    /// Its GPUs, if it reports them.
    pub gpu_cards: Vec<stoa_manifests::kinds::gpu::GpuCard>,
    /// The CSI plugins that respond on the agent.
    pub csi_plugins: Vec<stoa_manifests::kinds::CsiPlugin>,
    /// Taints.
    pub taints: Vec<Taint>,
    /// Set while the agent is being drained.
    pub drain: Option<Drain>,
    /// Scheduled maintenance windows.
    pub maintenance: Vec<Maintenance>,
    /// Static reservations from the agent's spec, by pool.
    pub reserved: Vec<(ObjectName, Resources)>,
    /// Resources available to tasks.
    pub allocatable: Resources,
    /// The CPUs that its tasks have requested and leave idle.
    pub revocable_cpus: Milli,
    /// Set for an agent of an AgentGroup.
    pub member: Option<Box<GroupHost>>,
    /// The number of Pod addresses that it has.
    pub pod_addresses: u32,
    /// Conditions as stored.
    pub conditions: Vec<Condition>,
    /// The cluster to which the agent has reported all its runs.
    pub cluster: Option<String>,
}

/// What only an agent of an AgentGroup has.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupHost {
    /// The group.
    pub group: ObjectName,
    /// Whether a restore has found something on it, about which no operator has decided.
    pub is_held: bool,
    /// Whether no annotation forbids emptying it.
    pub allows_consolidation: bool,
    /// Whether it is marked so that its replicas are replaced on other agents.
    pub is_consolidating: bool,
    /// The resources of the template that it was requested with.
    pub resources: Resources,
    /// What the provisioner reports. `None` until one has taken the request.
    pub provisioning: Option<HostProvisioning>,
}

impl CachedAgent {
    /// Whether its replicas are being replaced on other agents.
    #[must_use]
    pub(crate) fn is_consolidating(&self) -> bool {
        self.member
            .as_ref()
            .is_some_and(|host| host.is_consolidating)
    }

    /// Whether the agent runs in another cluster.
    #[must_use]
    pub(crate) fn is_borrowed(&self) -> bool {
        is_borrowed(&self.taints)
    }

    /// Returns what the provisioner reports of the agent's host.
    #[must_use]
    pub(crate) fn provisioning(&self) -> Option<&HostProvisioning> {
        self.member.as_ref()?.provisioning.as_ref()
    }

    /// Returns when its provider will take the host away.
    #[must_use]
    pub(crate) fn ends_at(&self) -> Option<UnixMillis> {
        let at = self.provisioning()?.ends_at.as_ref()?;
        Some(UnixMillis::from_timestamp(at.0))
    }

    /// Returns when the notice of its host's end was first reported.
    #[must_use]
    pub(crate) fn noticed_at(&self) -> Option<UnixMillis> {
        let at = self.provisioning()?.noticed_at.as_ref()?;
        Some(UnixMillis::from_timestamp(at.0))
    }

    /// Whether its provider reports that the host is gone.
    #[must_use]
    pub(crate) fn has_ended(&self) -> bool {
        self.provisioning()
            .is_some_and(|host| host.state == HostState::Ended)
    }

    /// Whether tasks are spread over the agent's domains: it takes tasks, or its group is starting it.
    #[must_use]
    pub(crate) fn counts_for_spread(&self) -> bool {
        let is_starting = self.member.is_some() && self.phase == AgentPhase::Registering;
        self.is_schedulable() || is_starting && !self.meta.deleting
    }

    /// Returns the agent's plugin of a CSI driver.
    #[must_use]
    pub(crate) fn csi_plugin(&self, driver: &str) -> Option<&stoa_manifests::kinds::CsiPlugin> {
        self.csi_plugins
            .iter()
            .find(|plugin| plugin.driver == driver)
    }

    /// Whether an operator has declared that the host is switched off.
    #[must_use]
    pub(crate) fn is_out_of_service(&self) -> bool {
        !self.is_ready()
            && self
                .taints
                .iter()
                .any(|taint| taint.key == stoa_manifests::kinds::OUT_OF_SERVICE_TAINT)
    }

    /// Whether the agent sends heartbeats and has not announced a shutdown.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        let is_notice = |c: &Condition| c.kind == "Ready" && c.status == "False";
        self.phase == AgentPhase::Ready && !self.conditions.iter().any(is_notice)
    }

    /// Whether the agent is ready, not cordoned, not being deleted, and has no notice.
    #[must_use]
    pub(crate) fn is_schedulable(&self) -> bool {
        self.is_ready() && !self.unschedulable && !self.meta.deleting && self.ends_at().is_none()
    }

    /// Whether the agent is under disk pressure, and so accepts no new tasks.
    #[must_use]
    pub fn has_disk_pressure(&self) -> bool {
        let pressed = |c: &Condition| c.kind == DISK_PRESSURE && c.status == "True";
        self.conditions.iter().any(pressed)
    }

    /// Whether the agent's own test of a start fails, so that it accepts no new tasks.
    #[must_use]
    pub fn cannot_start_runs(&self) -> bool {
        starts_failing(&self.conditions).is_some()
    }

    /// Returns the properties that decide which tasks the agent suits.
    #[must_use]
    pub(crate) fn properties(&self) -> AgentProperties<'_> {
        AgentProperties {
            name: &self.name,
            attributes: &self.attributes,
            abilities: self.abilities,
            taints: &self.taints,
            conditions: &self.conditions,
        }
    }

    /// Whether the agent reported that it is shutting down and has not registered again since.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let stopped = |c: &Condition| {
            c.kind == "Ready" && c.status == "False" && c.reason.as_deref() == Some(STOPPED_REASON)
        };
        self.conditions.iter().any(stopped)
    }
}
