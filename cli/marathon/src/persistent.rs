//! Converts a persistent volume to the template of a claim.

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::field::SourceField;
use crate::name::path_name;
use crate::template::TemplateBuilder;

/// Adds the claim for the object `persistent`, and returns its name. That comes from the volume's
/// name, not from its position, so that an edit of the list does not detach the data.
pub(crate) fn add_claim(
    pod: &mut TemplateBuilder,
    persistent: &SourceField<'_>,
    volume: &str,
) -> String {
    let size = persistent.get("size");
    let size_mib = size.required_text().and_then(|_| size.count());
    if size_mib == Some(0) {
        size.error("must be at least 1");
    }
    // It only restricts which whole disk a volume of the type `mount` may take.
    persistent.skip(&["maxSize"]);
    persistent
        .get("constraints")
        .unsupported("choose the disk with profileName, which names a StorageClass");
    let disk = persistent.get("type");
    let profile = persistent.get("profileName");
    let is_own_disk = matches!(
        disk.choice(&["root", "path", "mount"]),
        Some("path" | "mount")
    );
    let storage_class_name = profile.text().map(|name| path_name(&name));
    if let Some(class) = &storage_class_name {
        profile.warn(format!("create the StorageClass {class}"));
    } else if is_own_disk {
        disk.warn("has no effect: the volume comes from the default StorageClass");
    }
    let size = Quantity(format!("{}Mi", size_mib.unwrap_or(1)));
    let name = path_name(volume);
    pod.claims.push(PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
            resources: Some(VolumeResourceRequirements {
                requests: Some([("storage".to_owned(), size)].into()),
                limits: None,
            }),
            storage_class_name,
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    });
    name
}

/// Checks an app's `residency`. A Pod waits for the agent of its volume, as Marathon's tasks did.
pub(crate) fn check_residency(residency: &SourceField<'_>) {
    residency.skip(&["relaunchEscalationTimeoutSeconds"]);
    let behavior = residency.get("taskLostBehavior");
    if behavior.choice(&["WAIT_FOREVER", "RELAUNCH_AFTER_TIMEOUT"])
        == Some("RELAUNCH_AFTER_TIMEOUT")
    {
        behavior.unsupported("a Pod waits for the agent of its volume until you delete the claim");
    }
}
