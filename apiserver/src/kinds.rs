//! The strategies of typed built-in kinds: their defaults, validation, update rules and table
//! cells. To add a kind, implement [`KindStrategy`] and list it in [`STRATEGIES`].

mod quantity;

mod classes;

pub(crate) mod network;

pub(crate) mod node;

pub(crate) mod pod;

pub(crate) mod storage;

pub(crate) mod workloads;

pub(crate) mod account;

pub(crate) mod admission;

pub(crate) mod config;

pub(crate) mod csr;

pub(crate) mod definition;

pub(crate) mod event;

pub(crate) mod lease;

pub(crate) mod namespace;

pub(crate) mod rbac;

pub(crate) mod secret;

pub(crate) mod task;

pub(crate) mod time;

use std::fmt::Display;
use std::marker::PhantomData;

use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Endpoints, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodTemplate,
    ReplicationController, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{
    IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR,
};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use manifests::validate::causes::{self, FieldCauses};
use objects::metadata;
use objects::registry::{ResourceDescriptor, SpecialKind};
use objects::status::{StatusCause, StatusError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The typed kinds. Their descriptors have [`SpecialKind::Typed`].
const STRATEGIES: &[&dyn JsonStrategy] = &[
    &TypedKind::<Pod>(PhantomData),
    &TypedKind::<PodTemplate>(PhantomData),
    &TypedKind::<ReplicationController>(PhantomData),
    &TypedKind::<ReplicaSet>(PhantomData),
    &TypedKind::<Deployment>(PhantomData),
    &TypedKind::<StatefulSet>(PhantomData),
    &TypedKind::<DaemonSet>(PhantomData),
    &TypedKind::<ControllerRevision>(PhantomData),
    &TypedKind::<Job>(PhantomData),
    &TypedKind::<CronJob>(PhantomData),
    &TypedKind::<HorizontalPodAutoscaler>(PhantomData),
    &TypedKind::<Node>(PhantomData),
    &TypedKind::<PriorityClass>(PhantomData),
    &TypedKind::<RuntimeClass>(PhantomData),
    &TypedKind::<Service>(PhantomData),
    &TypedKind::<Endpoints>(PhantomData),
    &TypedKind::<EndpointSlice>(PhantomData),
    &TypedKind::<Ingress>(PhantomData),
    &TypedKind::<IngressClass>(PhantomData),
    &TypedKind::<NetworkPolicy>(PhantomData),
    &TypedKind::<IPAddress>(PhantomData),
    &TypedKind::<ServiceCIDR>(PhantomData),
    &TypedKind::<PersistentVolumeClaim>(PhantomData),
    &TypedKind::<PersistentVolume>(PhantomData),
    &TypedKind::<StorageClass>(PhantomData),
    &TypedKind::<VolumeAttributesClass>(PhantomData),
    &TypedKind::<CSIDriver>(PhantomData),
    &TypedKind::<CSINode>(PhantomData),
    &TypedKind::<CSIStorageCapacity>(PhantomData),
    &TypedKind::<VolumeAttachment>(PhantomData),
];

/// Fields that are not pointers in Go, so that `false` and 0 mean the same as leaving them out.
const OMITTED_IF_ZERO: [&str; 18] = [
    "failureThreshold",
    "globalDefault",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "hostPort",
    "initialDelaySeconds",
    "minReadySeconds",
    "paused",
    "periodSeconds",
    "readOnly",
    "stdin",
    "stdinOnce",
    "successThreshold",
    "timeoutSeconds",
    "tty",
    "unschedulable",
    "observedGeneration",
];

/// Maps whose keys users choose. Their entries are kept as they are.
const USER_MAPS: [&str; 8] = [
    "annotations",
    "labels",
    "limits",
    "matchLabels",
    "nodeSelector",
    "overhead",
    "requests",
    "volumeAttributes",
];

/// For [`KindStrategy::VERBATIM`]. A controller compares the status that it computes with the stored
/// one, so nothing may change it.
const STATUS: &[&str] = &["/status"];

/// Formats how long ago a time was, as kubectl does.
pub(crate) type AgeFormatter<'a> = &'a dyn Fn(Timestamp) -> String;

/// The rules of one kind, as in the `strategy.go` files of Kubernetes. Of the metadata, they can
/// change only labels and annotations.
trait KindStrategy: Resource + Serialize + DeserializeOwned {
    /// JSON pointers to the fields that keep their empty and zero values.
    const VERBATIM: &[&str] = &[];

    /// Fills in what a request leaves out.
    fn set_defaults(&mut self) {}

    /// Sets what only the server sets in a new object, and reports what a new object may not have.
    fn prepare_create(&mut self, _causes: &mut FieldCauses) {}

    /// Restores what a write to this subresource does not change, and reports what it may not.
    fn prepare_update(&mut self, _old: &Self, _subresource: &str, _causes: &mut FieldCauses) {}

    /// Reports every invalid field.
    fn validate(&self, causes: &mut FieldCauses);

    /// Returns the cells of the columns whose source is the strategy, in order.
    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        Vec::new()
    }
}

/// A [`KindStrategy`] over JSON, in which the verbs work.
pub(crate) trait JsonStrategy {
    /// The kind's name.
    fn kind(&self) -> &'static str;

    /// Defaults and prepares a new object. Fails as `on_update` does.
    fn on_create(&self, object: &mut Value) -> Result<(), StatusError>;

    /// Defaults and prepares an object that replaces `old`. Fails with 400 if it does not decode,
    /// and with 422 for a change that is not allowed.
    fn on_update(&self, new: &mut Value, old: &Value, subresource: &str)
    -> Result<(), StatusError>;

    /// Validates an object.
    fn check(&self, object: &Value) -> Vec<StatusCause>;

    /// See [`KindStrategy::cells`].
    fn cells(&self, object: &Value, age: AgeFormatter<'_>) -> Vec<Value>;
}

/// Returns the strategy of a resource, if it is a typed kind.
#[must_use]
pub(crate) fn find(resource: &ResourceDescriptor) -> Option<&'static dyn JsonStrategy> {
    let is_typed = resource.special == SpecialKind::Typed;
    let mut all = STRATEGIES.iter().copied();
    all.find(|strategy| is_typed && strategy.kind() == resource.kind)
}

/// Returns true if the resource is this typed kind.
#[must_use]
pub(crate) fn is<T: Resource>(resource: &ResourceDescriptor) -> bool {
    resource.special == SpecialKind::Typed && resource.kind == T::KIND
}

/// Decodes an object into its type.
///
/// # Errors
/// 400 with the decoder's message.
pub(crate) fn decode<T: Resource + DeserializeOwned>(object: &Value) -> Result<T, StatusError> {
    // Tracking the path costs time, so only a failure is decoded with it.
    T::deserialize(object)
        .or_else(|_| serde_path_to_error::deserialize(object).map_err(undecodable::<T>))
}

fn undecodable<T: Resource>(problem: impl Display) -> StatusError {
    let (kind, version) = (T::KIND, T::VERSION);
    StatusError::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {problem}"
    ))
}

/// Replaces `object` with `typed`, of whose metadata it takes only labels and annotations.
pub(crate) fn encode_into(object: &mut Value, typed: &impl Serialize) {
    let metadata = object["metadata"].take();
    *object = serde_json::to_value(typed).expect("a typed object is plain data");
    let mut changed = std::mem::replace(&mut object["metadata"], metadata);
    for field in ["labels", "annotations"] {
        match changed.get_mut(field) {
            Some(entries) => metadata::map_mut(object).insert(field.into(), entries.take()),
            None => metadata::map_mut(object).remove(field),
        };
    }
}

struct TypedKind<T>(PhantomData<T>);

impl<T: KindStrategy> TypedKind<T> {
    fn decode_with_defaults(object: &mut Value) -> Result<T, StatusError> {
        let take = |pointer: &&'static str| {
            Some((
                pointer.rsplit_once('/')?,
                object.pointer_mut(pointer)?.take(),
            ))
        };
        let verbatim: Vec<_> = T::VERBATIM.iter().filter_map(take).collect();
        omit_zero_values(object);
        if let Some(problem) = quantity::find_malformed(object) {
            return Err(undecodable::<T>(problem.trim_start_matches('.')));
        }
        for ((parent, field), value) in verbatim {
            if let Some(Value::Object(parent)) = object.pointer_mut(parent) {
                parent.insert(field.to_owned(), value);
            }
        }
        let mut typed: T = decode(object)?;
        typed.set_defaults();
        Ok(typed)
    }

    fn reject(object: &Value, causes: FieldCauses) -> Result<(), StatusError> {
        if causes.is_empty() {
            return Ok(());
        }
        let name = metadata::text(object, "name");
        Err(StatusError::invalid(
            T::GROUP,
            T::KIND,
            name,
            StatusCause::all(causes),
        ))
    }
}

impl<T: KindStrategy> JsonStrategy for TypedKind<T> {
    fn kind(&self) -> &'static str {
        T::KIND
    }

    fn on_create(&self, object: &mut Value) -> Result<(), StatusError> {
        let mut typed = Self::decode_with_defaults(object)?;
        let mut causes = FieldCauses::default();
        typed.prepare_create(&mut causes);
        encode_into(object, &typed);
        Self::reject(object, causes)
    }

    fn on_update(
        &self,
        new: &mut Value,
        old: &Value,
        subresource: &str,
    ) -> Result<(), StatusError> {
        let mut typed = Self::decode_with_defaults(new)?;
        let mut causes = FieldCauses::default();
        typed.prepare_update(&decode(old)?, subresource, &mut causes);
        encode_into(new, &typed);
        Self::reject(old, causes)
    }

    fn check(&self, object: &Value) -> Vec<StatusCause> {
        let mut causes = FieldCauses::default();
        // `on_create` and `on_update` have rejected an object that does not decode.
        if let Ok(typed) = T::deserialize(object) {
            typed.validate(&mut causes);
        }
        StatusCause::all(causes)
    }

    fn cells(&self, object: &Value, age: AgeFormatter<'_>) -> Vec<Value> {
        T::deserialize(object).map_or(Vec::new(), |typed| typed.cells(age))
    }
}

/// Removes the values that Go's encoder omits. A spec then equals itself after it has passed through
/// a Go client, which the checks of immutable fields rely on.
fn omit_zero_values(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(omit_zero_values),
        Value::Object(fields) => fields.retain(|name, value| {
            let is_user_map = USER_MAPS.contains(&name.as_str());
            if !is_user_map && name != "metadata" {
                omit_zero_values(value);
            }
            match value {
                Value::Null => false,
                // In a claim, an empty class means none, and an absent one means the default.
                Value::String(text) => !text.is_empty() || name == "storageClassName",
                Value::Array(items) => !items.is_empty(),
                Value::Object(entries) => !(is_user_map && entries.is_empty()),
                Value::Bool(_) | Value::Number(_) => {
                    (*value != false && *value != 0) || !OMITTED_IF_ZERO.contains(&name.as_str())
                }
            }
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
