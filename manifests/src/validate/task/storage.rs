//! A task's volumes and mounts.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1 as core;

use crate::kinds::{TaskSpec, Volume};
use crate::resources::Milli;
use crate::validate::causes::{FieldCauses, indexed};
use crate::validate::container::ListedContainer;
use crate::validate::{SpecKind, volumes};

/// Validates the volumes. Returns their names.
pub(super) fn volumes<'a>(
    causes: &mut FieldCauses,
    path: &str,
    task: &'a TaskSpec,
) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for (path, volume) in indexed(&format!("{path}.volumes"), Some(&task.volumes)) {
        volumes::validate(causes, &path, &as_in_pod(volume), &names, SpecKind::Task);
        names.insert(volume.name.as_str());
        single_source(causes, &path, volume);
        volumes::image_reference(causes, &path, volume.image.as_ref());
        causes.below(&path, |causes| source(causes, volume));
    }
    names
}

fn as_in_pod(volume: &Volume) -> core::Volume {
    let volume = volume.clone();
    let claim = volume.persistent_volume_claim;
    core::Volume {
        name: volume.name,
        config_map: volume.config_map,
        secret: volume.secret,
        empty_dir: volume.empty_dir,
        host_path: volume.host_path,
        csi: volume.csi,
        nfs: volume.nfs,
        image: volume.image,
        downward_api: volume.downward_api,
        projected: volume.projected,
        persistent_volume_claim: claim.map(|claim| core::PersistentVolumeClaimVolumeSource {
            claim_name: claim.claim_name,
            read_only: None,
        }),
        ..core::Volume::default()
    }
}

fn single_source(causes: &mut FieldCauses, path: &str, volume: &Volume) {
    let sources = [
        ("persistent", volume.persistent.is_some()),
        (
            "persistentVolumeClaim",
            volume.persistent_volume_claim.is_some(),
        ),
        ("csi", volume.csi.is_some()),
        ("nfs", volume.nfs.is_some()),
        ("image", volume.image.is_some()),
        ("configMap", volume.config_map.is_some()),
        ("secret", volume.secret.is_some()),
        ("emptyDir", volume.empty_dir.is_some()),
        ("hostPath", volume.host_path.is_some()),
        ("sandbox", volume.sandbox.is_some()),
        ("downwardAPI", volume.downward_api.is_some()),
        ("projected", volume.projected.is_some()),
    ];
    if sources.iter().filter(|(_, is_set)| *is_set).count() > 1 {
        let names = sources.map(|(name, _)| name).join(", ");
        causes.forbidden(path, &format!("a volume may have only one of {names}"));
    }
}

fn source(causes: &mut FieldCauses, volume: &Volume) {
    if let Some(sandbox) = &volume.sandbox {
        causes.required_name("sandbox.path", &sandbox.path, volumes::relative_path);
    }
    let size = volume
        .empty_dir
        .as_ref()
        .and_then(|it| it.size_limit.as_ref());
    if size.is_some_and(|size| size.0.parse().is_ok_and(Milli::is_zero)) {
        causes.invalid("emptyDir.sizeLimit", size, "must be greater than 0");
    }
    // A Task has no ServiceAccount whose token it could mount.
    let sources = volume.projected.as_ref().and_then(|it| it.sources.as_ref());
    for (path, one) in indexed("projected.sources", sources) {
        if one.config_map.is_none() && one.secret.is_none() && one.downward_api.is_none() {
            let reason = "a source must have exactly one of configMap, secret, downwardAPI";
            causes.invalid(path, one, reason);
        }
    }
}

/// Rejects a mount on the root, and mount paths that differ only in a trailing slash.
pub(super) fn mount_paths(causes: &mut FieldCauses, processes: &[ListedContainer<'_>]) {
    for (_, path, container) in processes {
        let mounts = container.volume_mounts.as_ref();
        let mut targets = BTreeSet::new();
        for (path, mount) in indexed(&format!("{path}.volumeMounts"), mounts) {
            let target = mount.mount_path.trim_end_matches('/');
            if target.is_empty() {
                let reason = "must be a path below the root, such as /data";
                causes.invalid(format!("{path}.mountPath"), &mount.mount_path, reason);
            } else if !targets.insert(target) {
                causes.duplicate(format!("{path}.mountPath"), &mount.mount_path);
            }
        }
    }
}
