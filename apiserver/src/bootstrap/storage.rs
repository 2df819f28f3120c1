//! The default StorageClass. It is created only once, so that an administrator can delete it.

use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use stoa_manifests::storage::{LOCAL_CLASS, LOCAL_DRIVER};
use stoa_objects::{keys, metadata};
use stoa_registry::ids::IdSequence;
use stoa_registry::kinds::storage::class::{DEFAULT_ANNOTATION, WAIT_FOR_CONSUMER};
use stoa_registry::staged_txn::StagedTxn;

/// Plans the class together with the record that it was created, unless that record exists.
pub(super) fn ensure_default_class(staged: &mut StagedTxn, now: Timestamp, seed: u128) {
    let record = keys::default_class_record();
    if staged.read(&record).is_some() {
        return;
    }
    // The store's encoding expects the header of an object.
    let header =
        json!({"apiVersion": "internal", "kind": "Created", "metadata": {"name": LOCAL_CLASS}});
    staged.put(&record, header);
    let group = StorageClass::GROUP;
    let plural = StorageClass::URL_PATH_SEGMENT;
    let key = keys::object(group, plural, None, LOCAL_CLASS);
    if staged.read(&key).is_some() {
        return;
    }
    let class = json!({
        "apiVersion": StorageClass::API_VERSION, "kind": StorageClass::KIND,
        "metadata": {
            "name": LOCAL_CLASS, "uid": IdSequence::new(seed).uid(),
            "creationTimestamp": metadata::format_time(now),
            "annotations": {DEFAULT_ANNOTATION: "true"},
        },
        "provisioner": LOCAL_DRIVER, "reclaimPolicy": "Delete",
        "volumeBindingMode": WAIT_FOR_CONSUMER, "allowVolumeExpansion": true,
    });
    staged.put(&key, class);
}
