//! The kinds of the API group `stoa.dev`, one per file.
#![expect(
    clippy::duplicated_attributes,
    reason = "the lint mistakes the repeated keys of each printcolumn for duplicate attributes"
)]

pub mod pool;

pub(crate) mod run_time;

pub mod framework;

pub(crate) mod demand;

pub(crate) mod task;

pub(crate) mod constraint;

pub(crate) mod container;

pub mod group;

pub(crate) mod reservation;

pub(crate) mod volume;

pub(crate) mod csi;

pub(crate) mod offer;

pub mod agent;

pub mod agent_group;

pub(crate) mod ability;

pub mod namespace_uid;

pub mod submission;

pub mod submitter;

pub mod tenant;

pub mod gpu;

pub mod pod_network;

pub mod peer_set;

pub mod run_history;

pub(crate) mod array_progress;

pub mod upload;

mod plain_command;
pub mod run_table;

pub mod ingress_parameters;

pub mod recovery;

pub(crate) mod revocation;

pub(crate) mod throttle;

pub(crate) mod mesos;

pub(crate) mod mesos_container;

mod kubernetes;

pub(crate) mod after;

use std::sync::LazyLock;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

pub use ability::{Ability, AbilitySet};
pub use agent::{
    Afterwards, Agent, AgentAvailability, AgentPhase, AgentSpec, AgentStatus, Drain,
    HostDescription, Maintenance, OUT_OF_SERVICE_TAINT, Reserved,
};
pub use agent_group::AgentGroup;
pub use constraint::{Constraint, ConstraintOperator, HOST_TOPOLOGY_KEYS, HOSTNAME_ATTRIBUTE};
pub use container::{Network, SandboxVolume, Security, TaskDnsPolicy, Volume};
pub use csi::{CsiPlugin, CsiVolumeSpec, CsiVolumeStatus};
pub use demand::{DemandSource, DemandStatus, OfferOutcome, PastOffer, TaskDemand};
pub use framework::{
    Demand, Framework, FrameworkSpec, FrameworkStatus, OfferConstraints, OfferMinimum, Scheduler,
};
pub use group::{
    Author, GroupMember, GroupPlacement, MemberStatus, TaskGroup, TaskGroupSpec, TaskGroupStatus,
};
pub use mesos::{Connection, Letter, MesosTask};
pub use mesos_container::{
    MEMORY_UNLIMITED_BYTES, MesosCheck, MesosContainer, MesosHostEntry, MesosRlimit,
    MesosRlimitResource, MesosSecretVariable, MesosTerminal,
};
pub use offer::{Acceptance, AcceptedTask, Launched, Offer, OfferPhase, OfferSpec, Refusal};
pub use offer::{Conversion, OfferStatus, OfferedReservation, OfferedVolume};
pub use plain_command::escape_references;
pub use pool::{
    Preemption, QueuePolicy, Quota, ResourcePool, ResourcePoolSpec, ResourcePoolStatus, Strategy,
};
pub use reservation::{AgentSelector, PlannedAgent, ReservationAffinity};
pub use reservation::{Reservation, ReservationSpec, ReservationStatus};
pub use revocation::{Revocation, RevocationSpec};
pub use run_time::{DEFAULT_GRACE, RunTerms, RunTime};
pub use task::{
    AgentChoice, Attach, ChoiceRequest, DebugContainer, Eviction, KillPolicy,
    PREEMPTION_COST_ANNOTATION, PilotRange, PilotSpec, PilotStatus, PodGang, PodSettings, Process,
    RemovedFiles, RemovedFilesKind, RestartPolicy, Retry, RunSummary, RunningIndex, Task, TaskSpec,
    TaskStatus, Unreachable, Uri,
};
pub use throttle::{Throttle, ThrottleSpec};
pub use volume::{
    BoundClaim, ClaimReference, VOLUME_FINALIZER, VolumeObject, VolumePhase, VolumeReference,
    VolumeSpec, VolumeStatus,
};

/// The API group of Stoa's kinds.
pub const GROUP: &str = "stoa.dev";

/// The API version of Stoa's kinds.
pub const VERSION: &str = "v1";

/// `group/version` of Stoa's kinds.
pub const API_VERSION: &str = "stoa.dev/v1";

/// All `stoa.dev` kinds, in reading order.
///
/// The server's CRDs and roles and the CLI's tables are derived from this table.
pub const KINDS: &[StoaKindInfo] = &[
    StoaKindInfo {
        stage: 2,
        ..StoaKindInfo::new("ResourcePool", ResourcePool::crd)
    },
    StoaKindInfo {
        stage: 3,
        ready_condition: Some("Ready"),
        ..StoaKindInfo::new("Framework", Framework::crd)
    },
    StoaKindInfo::new("Task", Task::crd),
    StoaKindInfo::new("TaskGroup", TaskGroup::crd),
    StoaKindInfo {
        stage: 4,
        ready_condition: Some("Bound"),
        ..StoaKindInfo::new("Reservation", Reservation::crd)
    },
    StoaKindInfo {
        stage: 4,
        ready_condition: Some("Ready"),
        ..StoaKindInfo::new("Volume", VolumeObject::crd)
    },
    StoaKindInfo {
        is_editable: false,
        ..StoaKindInfo::new("Offer", Offer::crd)
    },
    StoaKindInfo {
        ready_condition: Some("Ready"),
        ..StoaKindInfo::new("Agent", Agent::crd)
    },
    StoaKindInfo::new("Revocation", Revocation::crd),
    StoaKindInfo::new("AgentGroup", AgentGroup::crd),
    StoaKindInfo::new("PodNetwork", pod_network::PodNetwork::crd),
    StoaKindInfo::new("PodBlock", pod_network::PodBlock::crd),
    StoaKindInfo {
        is_editable: false,
        ..StoaKindInfo::new("PeerSet", peer_set::PeerSet::crd)
    },
    StoaKindInfo {
        is_editable: false,
        ..StoaKindInfo::new("RunHistory", run_history::RunHistory::crd)
    },
    StoaKindInfo {
        is_editable: false,
        ..StoaKindInfo::new("Upload", upload::Upload::crd)
    },
    StoaKindInfo::new("RecoveryState", recovery::RecoveryState::crd),
    StoaKindInfo::new("Throttle", Throttle::crd),
    StoaKindInfo::new(
        "IngressParameters",
        ingress_parameters::IngressParameters::crd,
    ),
];

/// The last stage of `stoa apply`, for objects that no others depend on.
pub const STAGE_LAST: usize = 5;

/// Metadata about a kind.
#[derive(Clone, Copy, Debug)]
pub struct StoaKindInfo {
    /// `kind` of its objects.
    pub kind: &'static str,
    /// Returns its CRD: names, schema and columns.
    pub definition: fn() -> CustomResourceDefinition,
    /// Whether the `edit` role may write its objects. That role is namespaced, so cluster-scoped
    /// kinds always require an administrator.
    pub is_editable: bool,
    /// `stoa apply` writes lower stages first, because later objects may refer to them.
    pub stage: usize,
    /// The condition that `stoa apply --wait` waits for.
    pub ready_condition: Option<&'static str>,
}

impl StoaKindInfo {
    /// Describes a user-editable kind that no other kind depends on.
    #[must_use]
    pub const fn new(kind: &'static str, definition: fn() -> CustomResourceDefinition) -> Self {
        Self {
            kind,
            definition,
            is_editable: true,
            stage: STAGE_LAST,
            ready_condition: None,
        }
    }

    /// Looks up a kind. Returns `None` if it is not a `stoa.dev` kind.
    #[must_use]
    pub fn lookup(kind: &str) -> Option<&'static Self> {
        KINDS.iter().find(|row| row.kind == kind)
    }
}

/// Returns the CRDs of all `stoa.dev` kinds.
#[must_use]
#[doc(hidden)]
pub fn definitions() -> Vec<CustomResourceDefinition> {
    static ALL: LazyLock<Vec<CustomResourceDefinition>> =
        LazyLock::new(|| KINDS.iter().map(full_definition).collect());
    ALL.clone()
}

/// Returns the same CRDs as JSON. A server uses this, because the cache of `definitions` takes
/// far more memory.
#[doc(hidden)]
pub fn definition_texts() -> impl Iterator<Item = &'static str> {
    static ALL: LazyLock<Vec<Box<str>>> = LazyLock::new(|| {
        let encode = |row| serde_json::to_string(&full_definition(row)).map(String::into_boxed_str);
        let texts: Result<_, _> = KINDS.iter().map(encode).collect();
        texts.expect("a definition is plain data and encodes")
    });
    ALL.iter().map(|text| &**text)
}

pub(crate) fn full_definition(row: &StoaKindInfo) -> CustomResourceDefinition {
    let mut definition = (row.definition)();
    for version in &mut definition.spec.versions {
        let schema = version.schema.as_mut();
        let schema = schema.and_then(|schema| schema.open_api_v3_schema.as_mut());
        schema.into_iter().for_each(kubernetes::fill_placeholders);
    }
    definition
}

#[cfg(test)]
mod tests;
