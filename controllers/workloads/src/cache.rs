//! `WorkloadCache`: every object that the workload controllers read, and the kinds that they watch.

pub(crate) mod listed;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, PersistentVolumeClaim, ReplicationController, ResourceQuota,
    Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::de::DeserializeOwned;
use stoa_client::ListWatchUpdate;
use stoa_client::kind_cache::{KindCache, ObjectDelta};
use stoa_manifests::codec;
use stoa_manifests::kinds::ingress_parameters::IngressParameters;
use stoa_manifests::kinds::peer_set::PeerSet;
use stoa_manifests::kinds::recovery::RecoveryState;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::{Agent, AgentGroup, Framework, ResourcePool};

use crate::cached_pod::{CachedPod as Pod, SharedPodParts};
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey, parse_revision};

/// A kind that the controllers watch.
#[derive(Debug)]
pub struct WatchedKind {
    /// The name of its resource, e.g. `pods`.
    pub plural: &'static str,
    /// Returns the URL path of its objects in all namespaces.
    pub path: fn() -> String,
    /// Decodes one object from JSON.
    pub decode: fn(&str, &mut SharedPodParts) -> serde_json::Result<CachedObject>,
}

/// How the cache decodes a kind.
trait FromWatchText: Sized {
    fn decode(json: &str, parts: &mut SharedPodParts) -> serde_json::Result<Self>;
}

impl<K: DeserializeOwned> FromWatchText for K {
    fn decode(json: &str, _: &mut SharedPodParts) -> serde_json::Result<Self> {
        codec::from_str(json)
    }
}

impl FromWatchText for Pod {
    fn decode(json: &str, parts: &mut SharedPodParts) -> serde_json::Result<Self> {
        Self::decode(json, parts)
    }
}

macro_rules! watched_kinds {
    ($($field:ident: $kind:ident = $plural:literal,)*) => {
        /// The cached objects. They have few `managedFields`, and claims have only their metadata.
        #[derive(Debug, Default)]
        pub(crate) struct WorkloadCache {
            $(pub $field: KindCache<$kind>,)*
        }

        /// A change that the cache already shows.
        #[derive(Debug)]
        pub(crate) enum ObjectChange {
            $($kind(ObjectDelta<$kind>),)*
        }

        #[derive(Debug)]
        enum TypedObject {
            $($kind(Arc<$kind>),)*
        }

        /// Every kind that the controllers watch.
        pub const WATCHED_KINDS: &[WatchedKind] = &[$(WatchedKind {
            plural: $plural,
            path: || $kind::url_path(&(), None),
            decode: |json, parts| {
                let mut object = <$kind as FromWatchText>::decode(json, parts)?;
                keep_address_managers(object.meta_mut());
                Ok(CachedObject::new(TypedObject::$kind(Arc::new(object)), json))
            },
        },)*];

        impl CachedObject {
            pub(crate) fn metadata(&self) -> &ObjectMeta {
                match &self.0 {
                    $(TypedObject::$kind(object) => object.meta(),)*
                }
            }
        }

        impl WorkloadCache {
            /// Applies an update from the watch of one resource, and returns what has changed.
            pub(crate) fn apply(
                &mut self,
                plural: &str,
                update: ListWatchUpdate<CachedObject>,
            ) -> Vec<ObjectChange> {
                match (plural, update) {
                    $((_, ListWatchUpdate::Item(CachedObject(TypedObject::$kind(object)))) => {
                        put(&mut self.$field, object).into_iter().map(ObjectChange::$kind).collect()
                    }
                    (_, ListWatchUpdate::Deleted(CachedObject(TypedObject::$kind(object)))) => {
                        let removal = self.$field.remove(&object.key());
                        removal.into_iter().map(ObjectChange::$kind).collect()
                    }
                    ($plural, ListWatchUpdate::Reset) => {
                        self.$field.start_list();
                        Vec::new()
                    }
                    ($plural, ListWatchUpdate::Synced(version)) => {
                        self.$field.finish_list(parse_revision(Some(&version))).into_iter().map(ObjectChange::$kind).collect()
                    })*
                    (_, ListWatchUpdate::Reset | ListWatchUpdate::Synced(_)) => Vec::new(),
                }
            }

            pub(crate) fn metadata(&self, plural: &str, key: &ObjectKey) -> Option<&ObjectMeta> {
                match plural {
                    $($plural => self.$field.object(key).map(Resource::meta),)*
                    _ => None,
                }
            }
        }
    };
}

watched_kinds! {
    pods: Pod = "pods",
    tasks: EndpointTask = "tasks",
    nodes: Node = "nodes",
    agents: Agent = "agents",
    agent_groups: AgentGroup = "agentgroups",
    namespaces: Namespace = "namespaces",
    replica_sets: ReplicaSet = "replicasets",
    replication_controllers: ReplicationController = "replicationcontrollers",
    deployments: Deployment = "deployments",
    stateful_sets: StatefulSet = "statefulsets",
    claims: PersistentVolumeClaim = "persistentvolumeclaims",
    daemon_sets: DaemonSet = "daemonsets",
    revisions: ControllerRevision = "controllerrevisions",
    jobs: Job = "jobs",
    cron_jobs: CronJob = "cronjobs",
    budgets: PodDisruptionBudget = "poddisruptionbudgets",
    services: Service = "services",
    endpoints: Endpoints = "endpoints",
    endpoint_slices: EndpointSlice = "endpointslices",
    ingresses: Ingress = "ingresses",
    ingress_classes: IngressClass = "ingressclasses",
    ingress_parameters: IngressParameters = "ingressparameters",
    frameworks: Framework = "frameworks",
    pools: ResourcePool = "resourcepools",
    network_policies: NetworkPolicy = "networkpolicies",
    peer_sets: PeerSet = "peersets",
    recovery_states: RecoveryState = "recoverystates",
    run_histories: RunHistory = "runhistories",
    quotas: ResourceQuota = "resourcequotas",
}

impl WorkloadCache {
    /// Whether the namespace is being deleted. The server then refuses to create anything in it.
    pub(crate) fn is_namespace_terminating(&self, name: &str) -> bool {
        let namespace = self.namespaces.object(&ObjectKey::new("", name));
        namespace.is_some_and(ApiObject::is_terminating)
    }

    /// Returns the pool of a framework, and then its ancestors.
    pub(crate) fn pools_of(&self, framework: &ObjectKey) -> impl Iterator<Item = &ResourcePool> {
        let own = self
            .frameworks
            .object(framework)
            .map(|framework| &*framework.spec.pool);
        std::iter::successors(own, |pool| Some(pool.rsplit_once('.')?.0))
            .filter_map(|pool| self.pools.object(&ObjectKey::new("", pool)))
    }
}

/// Stores an object. One that replaces another uid is a removal and an addition, so both versions of
/// a delta have the same uid.
fn put<K: ApiObject>(cache: &mut KindCache<K>, object: Arc<K>) -> Vec<ObjectDelta<K>> {
    let key = object.key();
    let mut deltas = Vec::new();
    if cache
        .object(&key)
        .is_some_and(|old| old.uid() != object.uid())
    {
        deltas.extend(cache.remove(&key));
    }
    deltas.extend(cache.upsert(object));
    deltas
}

/// An object of one of [`WATCHED_KINDS`].
#[derive(Debug)]
pub struct CachedObject(TypedObject);

impl CachedObject {
    fn new(mut object: TypedObject, json: &str) -> Self {
        if let TypedObject::PersistentVolumeClaim(claim) = &mut object {
            let claim = Arc::make_mut(claim);
            (claim.spec, claim.status) = (None, None);
        } else if let TypedObject::EndpointTask(task) = &mut object
            && let Some(task) = Arc::get_mut(task)
        {
            task.decode_details(json);
        }
        Self(object)
    }
}

/// Drops all `managedFields` but the names of those who have written the addresses of a load balancer.
fn keep_address_managers(metadata: &mut ObjectMeta) {
    let all = metadata.managed_fields.take().into_iter().flatten();
    let managers = all.filter_map(|mut entry| {
        let fields = entry.fields_v1.take()?.0;
        fields["f:status"]["f:loadBalancer"]
            .get("f:ingress")
            .map(|_| entry)
    });
    metadata.managed_fields = Some(Vec::from_iter(managers)).filter(|all| !all.is_empty());
}
