//! Marks the objects that the server derives from others (`stoa_manifests::derived`).

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use stoa_manifests::derived;
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore;
use stoa_manifests::storage::{PROVISIONED_BY_ANNOTATION, VOLUME_NAMESPACE};
use stoa_objects::keys;

use super::claim_objects::{deleting_provisioner, persistent_volume_key, volume_key};
use super::{put, read};
use crate::staged_txn::StagedTxn;

pub(crate) fn mark_task(task: &mut ObjectMeta, pod_uid: &str) {
    let name = task.name.clone().unwrap_or_default();
    derived::mark(task, "Pod", &name, pod_uid);
}

/// Marks the Volume of a provisioned PersistentVolume. That is its owner only if the data goes with it.
/// Otherwise the owner is the namespace, because a tool that follows owners would delete retained data.
pub(crate) fn mark_volume(staged: &mut StagedTxn, name: &str) -> Option<()> {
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
