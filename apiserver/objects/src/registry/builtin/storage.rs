//! PersistentVolumeClaim, PersistentVolume, and the kinds of the group `storage.k8s.io`.

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use schemars::JsonSchema;

use super::{age_column, column, computed, count_column, path_column, typed, wide};
use crate::registry::{Column, ColumnSource, ResourceDescriptor, Subresources};

pub(super) fn descriptors() -> [ResourceDescriptor; 8] {
    let class = ["Provisioner", "ReclaimPolicy", "VolumeBindingMode"];
    let class = class.into_iter().chain(["AllowVolumeExpansion"]);
    let storage_class = ResourceDescriptor {
        short_names: vec!["sc".into()],
        ..cluster_scoped::<StorageClass>(class.map(computed))
    };
    let driver_name = path_column("DriverName", "string", ".driverName");
    let attributes_class = ResourceDescriptor {
        short_names: vec!["vac".into()],
        ..cluster_scoped::<VolumeAttributesClass>([driver_name])
    };
    let node = ResourceDescriptor {
        unconditional_update: false,
        ..cluster_scoped::<CSINode>([count_column("Drivers", ".spec.drivers")])
    };
    let capacity = ResourceDescriptor {
        columns: ["StorageClassName", "Capacity"].map(computed).into(),
        unconditional_update: false,
        ..typed::<CSIStorageCapacity>()
    };
    [
        claim(),
        persistent_volume(),
        storage_class,
        attributes_class,
        driver(),
        node,
        capacity,
        attachment(),
    ]
}

/// Describes a kind whose table has these columns, and then the age.
fn cluster_scoped<T: Resource + JsonSchema + 'static>(
    columns: impl IntoIterator<Item = Column>,
) -> ResourceDescriptor {
    ResourceDescriptor {
        namespaced: false,
        columns: columns.into_iter().chain([age_column()]).collect(),
        returns_deleted: true,
        ..typed::<T>()
    }
}

fn with_status() -> Subresources {
    Subresources {
        status: true,
        ..Subresources::default()
    }
}

fn volume_mode_column() -> Column {
    wide(path_column("VolumeMode", "string", ".spec.volumeMode"))
}

fn claim() -> ResourceDescriptor {
    let columns = [
        "Status",
        "Volume",
        "Capacity",
        "Access Modes",
        "StorageClass",
        "VolumeAttributesClass",
    ];
    let columns = columns.map(computed).into_iter();
    ResourceDescriptor {
        short_names: vec!["pvc".into()],
        subresources: with_status(),
        columns: columns
            .chain([age_column(), volume_mode_column()])
            .collect(),
        returns_deleted: true,
        ..typed::<PersistentVolumeClaim>()
    }
}

fn persistent_volume() -> ResourceDescriptor {
    let columns = [
        "Capacity",
        "Access Modes",
        "Reclaim Policy",
        "Status",
        "Claim",
        "StorageClass",
        "VolumeAttributesClass",
        "Reason",
    ];
    let mut descriptor = ResourceDescriptor {
        short_names: vec!["pv".into()],
        subresources: with_status(),
        ..cluster_scoped::<PersistentVolume>(columns.map(computed))
    };
    descriptor.columns.push(volume_mode_column());
    descriptor
}

fn driver() -> ResourceDescriptor {
    let flag = |name| column(name, "boolean", ColumnSource::Strategy);
    ResourceDescriptor {
        unconditional_update: false,
        generation: true,
        ..cluster_scoped::<CSIDriver>([
            flag("AttachRequired"),
            flag("PodInfoOnMount"),
            flag("StorageCapacity"),
            computed("TokenRequests"),
            flag("RequiresRepublish"),
            computed("Modes"),
        ])
    }
}

fn attachment() -> ResourceDescriptor {
    ResourceDescriptor {
        subresources: with_status(),
        selectable: vec![
            "spec.attacher".into(),
            "spec.nodeName".into(),
            stoa_manifests::csi::ACTING_AGENT_FIELD.into(),
        ],
        unconditional_update: false,
        ..cluster_scoped::<VolumeAttachment>([
            path_column("Attacher", "string", ".spec.attacher"),
            path_column("PV", "string", ".spec.source.persistentVolumeName"),
            path_column("Node", "string", ".spec.nodeName"),
            path_column("Attached", "boolean", ".status.attached"),
        ])
    }
}
