//! The object cache: the latest observed version of every watched object, and indexes over them. It
//! is the equivalent of client-go's informer caches.
//!
//! The table of watched kinds generates their watch events (`WatchedEvent`), their cache
//! (`ObjectCache`) and the resulting changes (`CacheChange`). Each index is a module.

mod agent_contact;

mod list_watch_event;

mod index;

mod victim_index;

mod assumed_evictions;

mod nested_reservations;

mod task_reservations;

mod pool_access;

mod pool_terms;

mod claims;
mod csi_claims;

mod service_backends;

mod shape_labels;

mod placeholders;

mod failures;
mod start_failures;

mod pilots;

mod pod_groups;

mod dependant_members;

mod reviewed_tasks;

mod bound_tasks;

mod quotas;

mod waiting_launches;

pub(crate) use agent_contact::AgentContact;
pub(crate) use assumed_evictions::AssumedEvictions;
pub(crate) use bound_tasks::{BoundTaskLimit, changes_bound_task_limit};
pub(crate) use failures::TaskFailures;
pub use list_watch_event::ListWatchEvent;
pub(crate) use pod_groups::sort_pod_group;
pub(crate) use pool_terms::meets_price;
pub use pool_terms::to_millionths;
pub(crate) use quotas::{ExceededQuota, QuotaUsage};
pub(crate) use stoa_client::kind_cache::{KindCache, ObjectDelta};
pub(crate) use victim_index::VictimRank;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSIStorageCapacity, StorageClass, VolumeAttachment,
};
use kube::Resource;
use serde_json::{Error, Value};
use stoa_client::ListWatchUpdate;
use stoa_client::kind_cache::CacheObject;
use stoa_manifests::kinds::recovery::{RecoveryState, RecoveryStatus};

use self::bound_tasks::BoundTaskIndex;
use self::failures::FailureIndex;
use self::index::CacheIndex;
use self::pilots::PilotIndex;
use self::placeholders::Placeholders;
use self::pool_access::NamespacePoolIndex;
use self::quotas::QuotaUsageIndex;
use self::start_failures::StartFailureIndex;
use self::victim_index::VictimIndex;
use self::waiting_launches::WaitingLaunchIndex;
use crate::model::{
    CacheKey, Cacheable, CachedAgent, CachedFramework, CachedGroup, CachedJob, CachedMeta,
    CachedOffer, CachedPool, CachedQuota, CachedReservation, CachedTask, HasMeta, ObjectName,
    ObjectRef, RawObject, ResourceType, ShapeInterner,
};
use crate::time::UnixMillis;

/// One line per kind: its field in `ObjectCache`, its variant in `WatchedEvent` and `CacheChange`,
/// and its cached type. `RawObject<X>` caches an X in its API form.
macro_rules! table {
    ($make:ident) => {
        $make! {
            pools: Pool = CachedPool,
            frameworks: Framework = CachedFramework,
            quotas: Quota = CachedQuota,
            tasks: Task = CachedTask,
            groups: Group = CachedGroup,
            jobs: Job = CachedJob,
            reservations: Reservation = CachedReservation,
            volumes: Volume = RawObject<stoa_manifests::kinds::VolumeObject>,
            claims: Claim = RawObject<PersistentVolumeClaim>,
            persistent_volumes: PersistentVolume = RawObject<PersistentVolume>,
            storage_classes: StorageClass = RawObject<StorageClass>,
            csi_drivers: CsiDriver = RawObject<CSIDriver>,
            storage_capacities: StorageCapacity = RawObject<CSIStorageCapacity>,
            attachments: Attachment = RawObject<VolumeAttachment>,
            offers: Offer = CachedOffer,
            agents: Agent = CachedAgent,
            agent_groups: AgentGroup = RawObject<stoa_manifests::kinds::AgentGroup>,
            daemon_sets: DaemonSet = RawObject<DaemonSet>,
            leases: Lease = RawObject<Lease>,
            budgets: Budget = RawObject<PodDisruptionBudget>,
            namespaces: Namespace = RawObject<Namespace>,
            services: Service = RawObject<Service>,
            recovery_states: RecoveryState = RawObject<RecoveryState>,
        }
    };
}

/// Generates the types below from the table.
macro_rules! make {
    ($($field:ident: $Name:ident = $Cached:ty,)*) => {
        /// A watch event for one of the cached kinds.
        #[derive(Clone, Debug)]
        pub enum WatchedEvent {
            $(
                #[doc = concat!("A watch event for a ", stringify!($Name), ".")]
                $Name(ListWatchEvent<<$Cached as Cacheable>::Kind>),
            )*
        }

        /// A change of one cached object.
        #[derive(Clone, Debug, PartialEq)]
        pub enum CacheChange {
            $(
                #[doc = concat!("A change of a ", stringify!($Name), ".")]
                $Name(ObjectDelta<$Cached>),
            )*
        }

        /// The latest observed version of every watched object.
        #[derive(Debug, Default)]
        pub struct ObjectCache {
            $(
                #[doc = concat!("Every ", stringify!($Name), ".")]
                pub $field: KindCache<$Cached>,
            )*
            index: CacheIndex,
            ranks: VictimIndex,
            quota_usage: QuotaUsageIndex,
            bound_tasks: BoundTaskIndex,
            launches: WaitingLaunchIndex,
            failures: FailureIndex,
            start_failures: StartFailureIndex,
            pilots: PilotIndex,
            confinements: NamespacePoolIndex,
            /// Tasks whose eviction is decided but not yet observed.
            pub(crate) stopping: AssumedEvictions,
            shapes: ShapeInterner,
            pub(crate) placeholders: Placeholders,
            /// The recovery state of this leader. It is newer than the stored one.
            pub(crate) recovery: RecoveryStatus,
            pub(crate) agent_contact: AgentContact,
            /// Each pool and namespace whose budget for bids is spent.
            pub(crate) spent_budgets: BTreeSet<(ObjectName, ObjectName)>,
        }

        impl ObjectCache {
            /// Whether every kind has been listed. Until then, an object that is missing from the
            /// cache may still exist on the server.
            #[must_use]
            pub fn is_complete(&self) -> bool {
                true $(&& self.$field.is_synced())*
            }

            /// Returns an object's metadata, or `None` if it does not exist or its kind is not
            /// cached.
            #[must_use]
            pub fn meta(&self, object: &ObjectRef) -> Option<&CachedMeta> {
                $(
                    if is::<$Cached>(&object.resource_type) {
                        let key: &<$Cached as CacheObject>::Key = CacheKey::of(&object.key);
                        return self.$field.get(key).map(|object| object.meta());
                    }
                )*
                None
            }

            /// Applies a watch event to the cache of its kind.
            fn stow(&mut self, watched: WatchedEvent, now: UnixMillis) -> Vec<CacheChange> {
                match watched {
                    $(WatchedEvent::$Name(seen) => {
                        let deltas = seen.apply_to(&mut self.$field, &mut self.shapes, now);
                        deltas.into_iter().map(CacheChange::$Name).collect()
                    })*
                }
            }
        }

        impl CacheChange {
            /// Returns the metadata before and after the change.
            #[must_use]
            pub(crate) fn metas(&self) -> (Option<&CachedMeta>, Option<&CachedMeta>) {
                match self {
                    $(Self::$Name(delta) => {
                        let old = delta.old.as_deref();
                        let new = delta.new.as_deref();
                        (old.map(HasMeta::meta), new.map(HasMeta::meta))
                    })*
                }
            }

            /// Returns a reference to the changed object.
            #[must_use]
            pub(crate) fn object_ref(&self) -> ObjectRef {
                match self {
                    $(Self::$Name(delta) => object_ref(&**delta.latest()),)*
                }
            }
        }

        impl WatchedEvent {
            /// Parses a JSON watch event for this resource. Returns `None` if the kind is not
            /// cached.
            ///
            /// # Errors
            /// Fails if the object is not valid for its kind.
            pub fn read(plural: &str, seen: ListWatchEvent<&Value>) -> Option<Result<Self, Error>> {
                $(
                    if <$Cached as Cacheable>::Kind::plural(&()) == plural {
                        return Some(seen.read().map(Self::$Name));
                    }
                )*
                None
            }

            /// Like [`Self::read`], for the text of an object.
            pub fn decode(plural: &str, update: &ListWatchUpdate<Bytes>) -> Option<Result<Self, Error>> {
                $(
                    if <$Cached as Cacheable>::Kind::plural(&()) == plural {
                        return Some(ListWatchEvent::decode(update).map(Self::$Name));
                    }
                )*
                None
            }
        }

        /// Calls the visitor for every kind, in table order.
        pub(crate) fn follow_all(follower: &mut impl KindVisitor) {
            $(follower.follow::<$Cached>(WatchedEvent::$Name);)*
        }

        /// The cached resource types, in table order.
        pub static RESOURCE_TYPES: LazyLock<Vec<Arc<ResourceType>>> =
            LazyLock::new(|| vec![$(Arc::new(resource_type::<$Cached>()),)*]);
    };
}

table!(make);

/// A visitor that is called for each cached kind, for example to start its watch.
pub(crate) trait KindVisitor {
    /// Visits one kind. `wrap` tags its watch events with the kind.
    fn follow<T: Cacheable>(&mut self, wrap: fn(ListWatchEvent<T::Kind>) -> WatchedEvent);
}

/// Returns a reference to a cached object.
#[must_use]
pub(crate) fn object_ref<T: Cacheable>(object: &T) -> ObjectRef {
    let known = RESOURCE_TYPES.iter().find(|candidate| is::<T>(candidate));
    ObjectRef {
        resource_type: known.map_or_else(|| Arc::new(resource_type::<T>()), Arc::clone),
        key: object.key().to_object_key(),
    }
}

fn is<T: Cacheable>(resource_type: &ResourceType) -> bool {
    T::Kind::kind(&()) == resource_type.kind && T::Kind::group(&()) == resource_type.group()
}

fn resource_type<T: Cacheable>() -> ResourceType {
    use std::any::TypeId;
    let scope = TypeId::of::<<T::Kind as Resource>::Scope>();
    ResourceType {
        api_version: T::Kind::api_version(&()).into_owned(),
        kind: T::Kind::kind(&()).into_owned(),
        plural: T::Kind::plural(&()).into_owned(),
        namespaced: scope == TypeId::of::<NamespaceResourceScope>(),
    }
}

impl ObjectCache {
    /// Applies a watch event and returns the resulting changes.
    pub fn apply(&mut self, watched: WatchedEvent, now: UnixMillis) -> Vec<CacheChange> {
        let changes = self.stow(watched, now);
        self.complete_changes(changes, now)
    }

    /// Like [`Self::apply`], for a task that has been parsed.
    pub(crate) fn apply_task(&mut self, task: CachedTask, now: UnixMillis) -> Vec<CacheChange> {
        let delta = list_watch_event::upsert_parsed(&mut self.tasks, task, &mut self.shapes);
        self.complete_changes(Vec::from_iter(delta.map(CacheChange::Task)), now)
    }

    /// Adds the changes that follow from these, and updates the indexes.
    fn complete_changes(
        &mut self,
        mut changes: Vec<CacheChange>,
        now: UnixMillis,
    ) -> Vec<CacheChange> {
        self.resolve_claims(&mut changes);
        self.mark_service_backends(&mut changes);
        self.mark_reservation_owners(&mut changes);
        self.block_dependant_members(&mut changes);
        self.update_shape_labels(&mut changes);
        for change in &changes {
            if let CacheChange::Task(delta) = change {
                self.index.observe(delta);
                self.ranks.observe(delta);
                self.quota_usage.observe(delta);
                self.bound_tasks.observe(delta);
                self.launches.observe(delta);
                self.failures.observe(delta, now);
                self.start_failures.observe(delta, now);
                self.pilots.observe(delta);
            }
            self.index.observe_topology(change);
            if let CacheChange::Namespace(delta) = change {
                self.confinements.observe(delta);
            }
        }
        changes
    }
}
