//! Objects that exist in pairs: a Pod with its Task, an Agent with its Node, and a claim with its
//! PersistentVolume. Every plan that writes one of them is completed here with the write of the other,
//! so both change in one transaction and no controller stands between them.

pub mod pod;

pub mod pod_framework;
pub mod pod_group;

pub(super) mod run_record;

pub mod pod_block;

pub mod node;

pub(super) mod claim;
pub(crate) mod claim_objects;

pub(super) mod restored_claim;

mod retained_volume;

pub(crate) mod claim_binding;

pub mod claim_import;

pub mod attachment;

pub mod derived;

pub(super) mod displaced;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_objects::user::RequestAttributes;
use stoa_store::KvItem;

use super::{PlannedResult, ResultBody, delete};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;
use crate::write::{ObjectWrite, WriteContext};

/// The last state of each object that the completion of a plan removes.
type RemovedObjects = BTreeMap<Bytes, KvItem>;

/// Adds the writes that keep pairs in step to a plan, and adjusts its results.
///
/// # Errors
/// 403 if a new Pod may not use its pool, 409 if a Task has its name, 422 for a label of a Node that
/// its agent reports, or for a gang that is launched in part.
pub fn complete(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    mut results: Vec<PlannedResult>,
) -> Result<Vec<PlannedResult>, StatusError> {
    pod_block::check_writes(staged)?;
    displaced::remove(staged, context)?;
    for (gang, offer) in &context.launched_gangs {
        gang.check(staged, offer)?;
    }
    // In the order of the writes, which is the order in which new Pods are queued.
    let mut pairs = Vec::new();
    let mut seen = BTreeSet::new();
    for (key, object) in staged.writes() {
        let Some(parts) = keys::parse(key) else {
            continue;
        };
        let is_paired = match (parts.group, parts.plural) {
            ("", "pods" | "nodes") | (GROUP, "agents") => true,
            (GROUP, "tasks") => object.map_or_else(
                || {
                    staged.exists(key)
                        && staged.exists(&keys::object("", "pods", parts.namespace, parts.name))
                },
                is_pod_task,
            ),
            _ => false,
        };
        if is_paired && seen.insert((parts.namespace, parts.name)) {
            pairs.push((parts.namespace.map(str::to_owned), parts.name.to_owned()));
        }
    }
    let mut removed = RemovedObjects::new();
    for (namespace, name) in pairs {
        match namespace {
            Some(namespace) => pod::sync(staged, context, (&namespace, &name), &mut removed)?,
            None => node::sync(staged, context, &name, &mut removed)?,
        }
    }
    claim_binding::bind_written(staged, context);
    claim::sync(staged, context, &mut removed)?;
    for result in &mut results {
        if let ResultBody::Stored(key) = &result.body
            && let Some(last) = removed.get(key)
        {
            result.body = ResultBody::Removed(last.clone());
        }
    }
    Ok(results)
}

/// Returns the deletion that stands for this one: that of the Pod for its Task, and that of the
/// Agent for its Node.
///
/// # Errors
/// 403 if the user may not delete the Pod.
pub(super) fn primary_of(
    write: &ObjectWrite,
    object: &Value,
    context: &WriteContext<'_>,
) -> Result<Option<ObjectWrite>, StatusError> {
    let (group, plural) = if write.resource.is::<Node>() {
        (GROUP, "agents")
    } else if write.is_task() && is_pod_task(object) && !run_record::is_record(object) {
        let attributes = RequestAttributes {
            verb: "delete".to_owned(),
            version: "v1".to_owned(),
            resource: "pods".to_owned(),
            namespace: write.namespace.clone().unwrap_or_default(),
            name: write.name.clone(),
            ..RequestAttributes::default()
        };
        context.authorizer.authorize(context.user, &attributes)?;
        ("", "pods")
    } else {
        return Ok(None);
    };
    let resource = context
        .registry
        .by_plural(group, plural)
        .ok_or_else(StatusError::no_such_resource)?;
    Ok(Some(ObjectWrite::deletion(
        &resource,
        write.namespace.as_deref(),
        &write.name,
    )))
}

/// Returns the metadata of an object that the server creates.
pub(crate) fn new_metadata(
    context: &mut WriteContext<'_>,
    namespace: Option<&str>,
    name: &str,
) -> ObjectMeta {
    ObjectMeta {
        namespace: namespace.map(str::to_owned),
        name: Some(name.to_owned()),
        uid: Some(context.ids.uid()),
        creation_timestamp: Some(Time(context.now)),
        generation: Some(1),
        ..ObjectMeta::default()
    }
}

pub(super) fn read<T: DeserializeOwned>(staged: &mut StagedTxn, key: &Bytes) -> Option<T> {
    codec::from_value::<T>(&*staged.read(key)?).ok()
}

/// Plans to store an object, unless it is stored like this already.
pub(super) fn put(staged: &mut StagedTxn, key: &Bytes, object: &impl Serialize) {
    let object = serde_json::to_value(object).expect("a typed object is plain data");
    if staged.read(key).is_none_or(|stored| *stored != object) {
        staged.put(key, object);
    }
}

fn remove_annotation(metadata: &mut ObjectMeta, key: &str) {
    let annotations = &mut metadata.annotations;
    annotations.take_if(|all| all.remove(key).is_some() && all.is_empty());
}

fn remove(staged: &mut StagedTxn, key: &Bytes, removed: &mut RemovedObjects) {
    if let Some(last) = staged.read_encoded(key) {
        removed.insert(key.clone(), last);
        delete::remove(staged, key);
    }
}
