//! Marks the objects that the server derives from others (`manifests::derived`).

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use manifests::derived;
use manifests::kinds::{GROUP, VolumeObject};
use manifests::storage::{PROVISIONED_BY_ANNOTATION, VOLUME_NAMESPACE};
use manifests::{codec, restore};
use objects::object::ObjectText;
use objects::{keys, object};
use serde_json::{Value, json};
use store::{KvItem, StoreView};

use super::claim::{deleting_provisioner, persistent_volume_key, volume_key};
use super::{put, read};
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;

/// Returns the keys of the objects that an earlier release may have left without their owners.
#[must_use]
pub fn unmarked(view: &StoreView) -> Vec<Bytes> {
    let is_unmarked = |item: &KvItem| {
        let json = str::from_utf8(object::stored_json(item)).unwrap_or_default();
        let is_marked = json.contains("\"ownerReferences\"");
        !is_marked && ObjectText::split(item).is_some_and(|text| text.has_spec_field("pod"))
    };
    let tasks = keys::resource_prefix(GROUP, "tasks");
    let volumes = volume_key("");
    let all = view
        .prefix(&tasks)
        .filter(is_unmarked)
        .chain(view.prefix(&volumes));
    all.map(|item| item.key).collect()
}

/// Marks an object that [`unmarked`] has returned, and changes nothing else.
pub fn mark_stored(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let parts = keys::parse(key)?;
    if parts.plural == "volumes" {
        return mark_volume(staged, parts.name);
    }
    let mut task = Value::clone(&*staged.read(key)?);
    let mut metadata = codec::from_value(&task["metadata"]).ok()?;
    mark_task(&mut metadata, TaskFields::of(&task).spec.pod?.uid);
    task["metadata"] = json!(metadata);
    put(staged, key, &task);
    Some(())
}

pub(crate) fn mark_task(task: &mut ObjectMeta, pod_uid: &str) {
    let name = task.name.clone().unwrap_or_default();
    derived::mark(task, "Pod", &name, pod_uid);
}

/// Marks the Volume of a provisioned PersistentVolume. That is its owner only if the data goes with it.
/// Otherwise the owner is the namespace, because the garbage collector of 0.2.0 would delete retained data.
pub(super) fn mark_volume(staged: &mut StagedTxn, name: &str) -> Option<()> {
    let key = volume_key(name);
    let mut data: VolumeObject = read(staged, &key)?;
    let before = data.metadata.clone();
    let volume = read::<PersistentVolume>(staged, &persistent_volume_key(name));
    let volume =
        volume.filter(|volume| volume.annotations().contains_key(PROVISIONED_BY_ANNOTATION));
    if volume.is_some()
        && staged
            .view()
            .revision_of(&persistent_volume_key(name))
            .is_none()
    {
        derived::exclude_from_backup(&mut data.metadata);
    }
    match volume {
        None if !derived::has_persistent_volume_owner(&before) => {}
        Some(volume) if deleting_provisioner(&volume).is_some() && !restore::is_held(&before) => {
            derived::mark(&mut data.metadata, "PersistentVolume", name, &volume.uid()?);
        }
        Some(_) | None => {
            let namespace: Namespace =
                staged.peek(&keys::object("", "namespaces", None, VOLUME_NAMESPACE))?;
            derived::mark(
                &mut data.metadata,
                "Namespace",
                VOLUME_NAMESPACE,
                &namespace.uid()?,
            );
        }
    }
    (data.metadata != before).then(|| put(staged, &key, &data))
}
