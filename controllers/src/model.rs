//! The cached form of each object: parsed once, with exact amounts, and small enough to keep all
//! objects in memory.

mod amount;
mod dependant;
mod framework;
mod from;
mod key;
mod keyed;
mod meta;
mod namespace_contents;
mod object;
mod object_ref;
mod offer_size;
mod period;
mod pool_tree;
mod quota;
mod raw_object;
mod reservation;
mod shape;
mod task;
mod task_times;

use std::fmt::Debug;

use kube::Resource;
use serde::de::DeserializeOwned;
use stoa_client::kind_cache::CacheObject;

use crate::time::UnixMillis;

pub(crate) use amount::{sum_scalars, with_cpus};
pub(crate) use dependant::{CachedJob, Dependant, NextRunCause};
pub use framework::CachedFramework;
pub(crate) use framework::{DeclaredTasks, OfferRequirements, SCHEDULER_RELEASED};
pub(crate) use from::{TaskListParser, reserved_parts};
pub(crate) use key::ObjectKeyExt;
pub(crate) use meta::CachedMeta;
pub use namespace_contents::NamespaceContents;
pub(crate) use namespace_contents::RemainingObjects;
pub use object::{CachedAgent, CachedPool, GroupHost};
pub(crate) use object::{CachedGroup, CachedOffer, CachedVolume};
pub(crate) use object_ref::ObjectRef;
pub use object_ref::{OwnerRef, PartialObject, ResourceType, group};
pub(crate) use offer_size::{is_offerable, offerable_size};
pub(crate) use period::Period;
pub(crate) use pool_tree::is_within;
pub use pool_tree::self_and_ancestors;
pub(crate) use quota::{CachedQuota, QuotaEntry, TaskMeasure};
pub(crate) use raw_object::RawObject;
pub(crate) use reservation::{CachedReservation, ReservationHold, ReservedParts};
pub(crate) use shape::{
    ClaimLocation, ClaimRule, CsiClaim, PlacementRules, ShapeInterner, TaskShape, VolumeCandidate,
};
pub(crate) use stoa_client::InternedMap;
pub(crate) use stoa_client::key::CacheKey;
pub use stoa_client::key::{ObjectKey, ObjectName};
pub use task::{CachedChoice, CachedPodSettings, CachedTask, WaitingLaunch};
pub(crate) use task::{CachedRequeue, CachedRunTerms, MesosAckState, RequeueCause, StartOutcome};
pub(crate) use task_times::{BOOKING_LEAD, EVICTED_RUN_MIN, OFFER_LEAD, offer_limit, offer_stay};

/// Finalizer on a task that is bound to an agent. The task is not deleted until that agent has
/// reported on it.
pub const AGENT_FINALIZER: &str = "stoa.dev/agent";

/// Finalizer for foreground deletion: dependents are deleted first.
pub(crate) const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// Finalizer for orphaning deletion: the dependents' owner references are removed first.
pub(crate) const ORPHAN_FINALIZER: &str = "orphan";

/// An object with a key and metadata.
pub trait HasMeta: CacheObject + Debug {
    /// Returns the object's key.
    fn key(&self) -> &Self::Key;

    /// Returns the object's metadata.
    fn meta(&self) -> &CachedMeta;
}

/// The cached form of a kind that the controllers watch.
pub trait Cacheable: HasMeta + Sized {
    /// The API type that this cached form is parsed from.
    type Kind: Resource<DynamicType = (), Scope: 'static>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static;

    /// Parses an API object. `now` is the base for time-dependent fields, such as retry backoff.
    fn parse(kind: Self::Kind, now: UnixMillis) -> Self;

    /// Interns data that many objects share, and fills in fields that depend on the previous
    /// version, `known`.
    fn intern(&mut self, _known: Option<&Self>, _shapes: &mut ShapeInterner) {}
}
