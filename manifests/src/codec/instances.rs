//! The decoders that this crate compiles for all others.
//!
//! A type belongs here if several crates decode it, or if it contains a large type that is here.
//! A type that is missing still decodes, with a copy of its decoder in each crate.

use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttachment};
use kube::core::{ObjectMeta, PartialObjectMeta};
use serde_json::Value;

use super::{from_str, from_value};
use crate::kinds;

macro_rules! decode_each {
    ($text:ident, $tree:ident: $($type:ty),* $(,)?) => {$(
        drop((from_str::<$type>($text), from_value::<$type>($tree)));
    )*};
}

/// Makes rustc compile the decoders in this crate. Nothing needs to call it.
#[inline(never)]
pub fn instantiate(text: &str, tree: &Value) {
    decode_each! { text, tree:
        Value, ObjectMeta, PartialObjectMeta,
        kinds::Task, kinds::TaskSpec, kinds::TaskStatus, kinds::TaskGroup, kinds::TaskGroupSpec,
        kinds::Agent, kinds::AgentSpec, kinds::AgentStatus, kinds::Framework, kinds::FrameworkSpec,
        kinds::Offer, kinds::OfferSpec, kinds::Acceptance, kinds::Reservation, kinds::ResourcePool,
        kinds::VolumeObject, kinds::Volume, kinds::Security, kinds::PodSettings, kinds::MesosTask,
        kinds::TaskGroupStatus, kinds::FrameworkStatus, kinds::ReservationSpec,
        kinds::ReservationStatus, kinds::ResourcePoolSpec, kinds::ResourcePoolStatus,
        kinds::VolumeSpec, kinds::VolumeStatus,
        core::Pod, core::PodSpec, core::PodStatus, core::PodTemplate, core::PodTemplateSpec,
        core::Container, core::EphemeralContainer, core::ReplicationController,
        core::ConfigMap, core::Secret, core::Event, core::Namespace, core::Node, core::Service,
        core::PersistentVolume, core::PersistentVolumeSpec, core::PersistentVolumeClaim,
        apps::Deployment, apps::ReplicaSet, apps::StatefulSet, apps::DaemonSet, Job, CronJob,
        HorizontalPodAutoscaler, PodDisruptionBudget, EndpointSlice, Ingress, NetworkPolicy, Lease,
        StorageClass, VolumeAttachment,
    }
}
