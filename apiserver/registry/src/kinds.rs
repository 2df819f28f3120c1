//! The strategies of the built-in kinds: their defaults, validation, rules for updates and deletions,
//! and table cells. Rules that read other objects are in `plugins/`.
//!
//! To add a kind, implement [`KindStrategy`] for its type and list it in [`STRATEGIES`].

mod strategy;

mod typed;

mod quantity;

mod classes;

mod budget;

pub mod network;

pub(crate) mod node;

pub mod pod;

pub(crate) mod defaulting;

pub mod storage;

pub(crate) mod workloads;

pub(crate) mod account;

pub(crate) mod admission;

pub(crate) mod config;

pub mod csr;

pub(crate) mod definition;

pub(crate) mod event;

pub(crate) mod lease;

pub mod namespace;

pub(crate) mod rbac;

pub mod secret;

pub(crate) mod task;

mod time;

mod api_service;

mod allocation;

pub(crate) mod agent_labels;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Node, PodTemplate};
use k8s_openapi::api::networking::v1::{IngressClass, NetworkPolicy, ServiceCIDR};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use stoa_manifests::validate::causes::{self, FieldCauses};

use self::typed::{KindStrategy, STATUS};

pub use self::strategy::{
    AgeFormatter, ObjectChange, ObjectDeletion, ResourceId, ResourceStrategy, id_of,
};

/// All strategies, the most frequently written kinds first.
pub(crate) const STRATEGIES: &[ResourceStrategy] = &[
    task::TASK,
    config::CONFIG_MAP,
    pod::POD,
    event::EVENT,
    lease::LEASE,
    allocation::OFFER,
    allocation::AGENT,
    allocation::RESERVATION,
    allocation::VOLUME,
    allocation::POOL,
    allocation::RECOVERY_STATE,
    task::TASK_GROUP,
    config::SECRET,
    account::SERVICE_ACCOUNT,
    namespace::NAMESPACE,
    definition::DEFINITION,
    csr::SIGNING_REQUEST,
    rbac::ROLE,
    rbac::CLUSTER_ROLE,
    rbac::ROLE_BINDING,
    rbac::CLUSTER_ROLE_BINDING,
    admission::MUTATING_WEBHOOKS,
    admission::VALIDATING_WEBHOOKS,
    admission::MUTATING_POLICY,
    admission::VALIDATING_POLICY,
    admission::MUTATING_BINDING,
    admission::VALIDATING_BINDING,
    admission::RESOURCE_QUOTA,
    admission::LIMIT_RANGE,
    budget::BUDGET,
    workloads::DEPLOYMENT,
    workloads::JOB,
    workloads::REPLICATION_CONTROLLER,
    ResourceStrategy::typed::<ReplicaSet>(),
    ResourceStrategy::typed::<StatefulSet>(),
    ResourceStrategy::typed::<DaemonSet>(),
    ResourceStrategy::typed::<ControllerRevision>(),
    ResourceStrategy::typed::<CronJob>(),
    ResourceStrategy::typed::<HorizontalPodAutoscaler>(),
    ResourceStrategy::typed::<PodTemplate>(),
    ResourceStrategy::typed::<Node>(),
    ResourceStrategy::typed::<PriorityClass>(),
    ResourceStrategy::typed::<RuntimeClass>(),
    network::SERVICE,
    network::IP_ADDRESS,
    network::ENDPOINTS,
    network::ENDPOINT_SLICE,
    network::INGRESS,
    ResourceStrategy::typed::<IngressClass>(),
    ResourceStrategy::typed::<NetworkPolicy>(),
    ResourceStrategy::typed::<ServiceCIDR>(),
    storage::CLAIM,
    storage::PERSISTENT_VOLUME,
    ResourceStrategy::typed::<StorageClass>(),
    ResourceStrategy::typed::<VolumeAttributesClass>(),
    ResourceStrategy::typed::<CSIDriver>(),
    ResourceStrategy::typed::<CSINode>(),
    ResourceStrategy::typed::<CSIStorageCapacity>(),
    ResourceStrategy::typed::<VolumeAttachment>(),
    ResourceStrategy::typed::<APIService>(),
];

/// Returns the strategy of the resource with this group and plural. A kind whose schema has all its
/// rules, such as a custom resource, gets one that does nothing.
#[must_use]
pub fn strategy(resource: (&str, &str)) -> &'static ResourceStrategy {
    const GENERIC: ResourceStrategy = ResourceStrategy::new(("", ""));
    STRATEGIES
        .iter()
        .find(|one| one.resource == resource)
        .unwrap_or(&GENERIC)
}
