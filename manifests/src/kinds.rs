//! The kinds of the group `stoa.dev`, one file each.
#![expect(
    clippy::duplicated_attributes,
    reason = "each printcolumn repeats its keys, which the lint takes for attributes of one list"
)]

pub mod pool;

pub mod framework;

pub mod task;

pub mod constraint;

pub mod container;

pub mod group;

pub mod reservation;

pub mod offer;

pub mod agent;

pub mod ability;

pub mod revocation;

pub mod mesos;

mod kubernetes;

use std::sync::LazyLock;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

pub use ability::{Ability, AbilitySet};
pub use agent::{
    Afterwards, Agent, AgentPhase, AgentSpec, AgentStatus, Drain, Maintenance, Reserved,
};
pub use constraint::{Constraint, ConstraintOperator};
pub use container::{Network, Security, Volume};
pub use framework::{
    Demand, Framework, FrameworkSpec, FrameworkStatus, OfferConstraints, Scheduler,
};
pub use group::{
    Author, GroupMember, GroupPlacement, MemberStatus, TaskGroup, TaskGroupSpec, TaskGroupStatus,
};
pub use mesos::{Connection, Letter, MesosTask};
pub use offer::{
    Acceptance, AcceptedTask, Launched, Offer, OfferPhase, OfferSpec, OfferStatus, Refusal,
};
pub use pool::{
    Preemption, QueuePolicy, Quota, ResourcePool, ResourcePoolSpec, ResourcePoolStatus, Strategy,
};
pub use reservation::{AgentSelector, Reservation, ReservationSpec, ReservationStatus};
pub use revocation::{Revocation, RevocationSpec};
pub use task::{
    Eviction, KillPolicy, Process, RestartPolicy, Retry, Task, TaskSpec, TaskStatus, Unreachable,
    Uri,
};

/// API group of our kinds.
pub const GROUP: &str = "stoa.dev";

/// Version of our kinds.
pub const VERSION: &str = "v1";

/// `group/version` of our kinds.
pub const API_VERSION: &str = "stoa.dev/v1";

/// All our kinds, in the order in which they are best read.
///
/// The server's definitions and roles and the tables of the command line are made from this one.
pub const TABLE: &[Row] = &[
    Row {
        stage: 2,
        ..Row::new("ResourcePool", ResourcePool::crd)
    },
    Row {
        stage: 3,
        ready: Some("Ready"),
        ..Row::new("Framework", Framework::crd)
    },
    Row::new("Task", Task::crd),
    Row::new("TaskGroup", TaskGroup::crd),
    Row {
        stage: 4,
        ready: Some("Bound"),
        ..Row::new("Reservation", Reservation::crd)
    },
    Row {
        edited: false,
        ..Row::new("Offer", Offer::crd)
    },
    Row {
        ready: Some("Ready"),
        ..Row::new("Agent", Agent::crd)
    },
    Row::new("Revocation", Revocation::crd),
];

/// The last stage of `stoa apply`: for objects that no others lean on.
pub const STAGE_LAST: usize = 5;

/// What the cluster has to know of a kind.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// `kind` of its objects.
    pub kind: &'static str,
    /// Names, schema, columns.
    pub definition: fn() -> CustomResourceDefinition,
    /// Whether the role `edit` may write its objects. That role covers namespaces only: objects of
    /// cluster-scoped kinds are for administrators whatever this says.
    pub edited: bool,
    /// `stoa apply` writes objects of a lower stage first, because later ones may name them.
    pub stage: usize,
    /// The condition that `stoa apply --wait` waits for.
    pub ready: Option<&'static str>,
}

impl Row {
    /// A kind that people write and no other kind leans on.
    #[must_use]
    pub const fn new(kind: &'static str, definition: fn() -> CustomResourceDefinition) -> Self {
        Self {
            kind,
            definition,
            edited: true,
            stage: STAGE_LAST,
            ready: None,
        }
    }

    /// The row of a kind; `None` if it is not ours.
    #[must_use]
    pub fn of(kind: &str) -> Option<&'static Self> {
        TABLE.iter().find(|row| row.kind == kind)
    }
}

/// The definitions of all our kinds.
#[must_use]
pub fn definitions() -> Vec<CustomResourceDefinition> {
    static ALL: LazyLock<Vec<CustomResourceDefinition>> =
        LazyLock::new(|| TABLE.iter().map(whole).collect());
    ALL.clone()
}

fn whole(row: &Row) -> CustomResourceDefinition {
    let mut definition = (row.definition)();
    for version in &mut definition.spec.versions {
        let schema = version.schema.as_mut();
        let schema = schema.and_then(|schema| schema.open_api_v3_schema.as_mut());
        schema.into_iter().for_each(kubernetes::fill);
    }
    definition
}

#[cfg(test)]
mod tests;
