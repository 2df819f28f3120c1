//! `OperatorSnapshot`: the operator API's view of the cluster, with the last seen state of every
//! object.
//!
//! `edge/cache.rs` keeps it up to date. Readers take a clone, which is cheap and immutable.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::kinds::{
    Agent, Framework, Offer, Reservation, ResourcePool, Task, VolumeObject,
};

use super::event;
use super::task_summary::MesosTaskSummary;

/// Namespace and name. Cluster-scoped objects have an empty namespace.
pub(crate) type SnapshotKey = (String, String);

/// The cached objects of one kind, by namespace and name.
pub(crate) type SnapshotIndex<T> = BTreeMap<SnapshotKey, Arc<T>>;

/// The last seen state of every object.
#[derive(Clone, Debug, Default)]
pub(crate) struct OperatorSnapshot {
    /// All frameworks, whether or not they use the Mesos API.
    pub(crate) frameworks: Arc<SnapshotIndex<Framework>>,
    /// Tasks and executors that are or were bound to an agent.
    pub(crate) tasks: Arc<SnapshotIndex<MesosTaskSummary>>,
    /// Agents.
    pub(crate) agents: Arc<SnapshotIndex<Agent>>,
    /// Resource pools, which Mesos calls roles.
    pub(crate) pools: Arc<SnapshotIndex<ResourcePool>>,
    /// Offers.
    pub(crate) offers: Arc<SnapshotIndex<Offer>>,
    /// Reservations.
    pub(crate) reservations: Arc<SnapshotIndex<Reservation>>,
    /// Volumes.
    pub(crate) volumes: Arc<SnapshotIndex<VolumeObject>>,
    /// The agents that have active tasks. Set only in a filtered snapshot that may hide those
    /// tasks, so that the agents are not shown as drained.
    pub(crate) busy_agents: Arc<BTreeSet<String>>,
}

/// A kind of object that the snapshot contains.
pub(crate) trait SnapshotKind:
    kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
    /// The cached form of an object.
    type Cached: PartialEq + Send + Sync + 'static;

    /// The plural resource name.
    const PLURAL: &'static str;

    /// Converts an object to its cached form. Returns `None` if Mesos would not show it.
    fn into_cached(self) -> Option<Self::Cached>;

    /// Returns the snapshot's index for this kind.
    fn index(snapshot: &mut OperatorSnapshot) -> &mut Arc<SnapshotIndex<Self::Cached>>;

    /// Returns the event that subscribers get for a change.
    fn event(
        snapshot: &OperatorSnapshot,
        key: &SnapshotKey,
        before: Option<&Self::Cached>,
        after: Option<&Self::Cached>,
    ) -> Option<Value>;
}

/// The plural names of the kinds in the snapshot.
pub(crate) const KINDS: [&str; 7] = [
    Framework::PLURAL,
    Task::PLURAL,
    Agent::PLURAL,
    ResourcePool::PLURAL,
    Offer::PLURAL,
    Reservation::PLURAL,
    VolumeObject::PLURAL,
];

impl OperatorSnapshot {
    /// Stores the cached form of an object under `key`, or removes the object if `entry` is `None`.
    /// Returns the event for the change if `has_subscribers` is set.
    pub(crate) fn put<K: SnapshotKind>(
        &mut self,
        key: &SnapshotKey,
        entry: Option<K::Cached>,
        has_subscribers: bool,
    ) -> Option<Value> {
        let index = K::index(self);
        let before = index.get(key).cloned();
        let after = entry.map(Arc::new);
        if before == after {
            return None;
        }
        // Copy on write: the index is cloned if a reader still holds it. Both copies share the
        // cached objects.
        let index = Arc::make_mut(index);
        match &after {
            Some(entry) => drop(index.insert(key.clone(), Arc::clone(entry))),
            None => drop(index.remove(key)),
        }
        if has_subscribers {
            K::event(self, key, before.as_deref(), after.as_deref())
        } else {
            None
        }
    }

    /// Returns the pool that a task is charged to.
    pub(crate) fn pool(&self, namespace: &str, summary: &MesosTaskSummary) -> String {
        let key = (namespace.to_owned(), summary.framework.clone());
        let first = || {
            self.frameworks
                .get(&key)
                .map(|framework| framework.spec.pool.clone())
        };
        let pool = summary.pool.clone().or_else(first);
        pool.unwrap_or_else(|| stoa_mesos_types::names::DEFAULT_POOL.to_owned())
    }

    /// Returns the agent with this name.
    pub(crate) fn agent(&self, name: &str) -> Option<&Agent> {
        let key = (String::new(), name.to_owned());
        self.agents.get(&key).map(|agent| &**agent)
    }
}

/// Returns the Mesos id of a framework.
pub(crate) fn mesos_framework_id((namespace, name): &SnapshotKey, framework: &Framework) -> String {
    let info = framework.spec.mesos.as_ref();
    let own = info.and_then(|info| info["id"]["value"].as_str());
    super::task_summary::framework_id(namespace, own.unwrap_or(name), info.is_some())
}

/// Returns the key of an object.
pub(crate) fn key(meta: &ObjectMeta) -> SnapshotKey {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    (text(&meta.namespace), text(&meta.name))
}

/// Implements `SnapshotKind` for a kind whose objects are cached in full, except for their managed
/// fields.
macro_rules! whole {
    ($kind:ident, $plural:literal, $field:ident, $event:expr) => {
        impl SnapshotKind for $kind {
            type Cached = Self;

            const PLURAL: &'static str = $plural;

            fn into_cached(mut self) -> Option<Self> {
                self.managed_fields_mut().clear();
                Some(self)
            }

            fn index(snapshot: &mut OperatorSnapshot) -> &mut Arc<SnapshotIndex<Self>> {
                &mut snapshot.$field
            }

            fn event(
                _snapshot: &OperatorSnapshot,
                key: &SnapshotKey,
                before: Option<&Self>,
                after: Option<&Self>,
            ) -> Option<Value> {
                $event(key, before, after)
            }
        }
    };
}

whole!(Framework, "frameworks", frameworks, event::framework);
whole!(Agent, "agents", agents, event::agent);
whole!(ResourcePool, "resourcepools", pools, event::none);
whole!(Offer, "offers", offers, event::none);
whole!(Reservation, "reservations", reservations, event::none);
whole!(VolumeObject, "volumes", volumes, event::none);

impl SnapshotKind for Task {
    type Cached = MesosTaskSummary;

    const PLURAL: &'static str = "tasks";

    fn into_cached(self) -> Option<MesosTaskSummary> {
        MesosTaskSummary::from_task(&self)
    }

    fn index(snapshot: &mut OperatorSnapshot) -> &mut Arc<SnapshotIndex<MesosTaskSummary>> {
        &mut snapshot.tasks
    }

    fn event(
        snapshot: &OperatorSnapshot,
        (namespace, _): &SnapshotKey,
        before: Option<&MesosTaskSummary>,
        after: Option<&MesosTaskSummary>,
    ) -> Option<Value> {
        let after = after?;
        event::task(before, after, &snapshot.pool(namespace, after))
    }
}
