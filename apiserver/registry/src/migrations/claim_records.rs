//! Records each local volume's claim on its Volume, which releases up to 0.2.0 did not do.
//!
//! The agent stores the record beside the data, so that the claim finds its data after a restore.

use bytes::Bytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, VolumeObject};
use stoa_manifests::restore::{CLAIM_ANNOTATION, ClaimRecord};
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use super::{Step, edit, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the claims of local volumes",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "volumes"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, record_claim);
    Ok(())
}

fn record_claim(staged: &mut StagedTxn, data: &mut Value) -> Option<()> {
    if metadata::text(data, "namespace") != VOLUME_NAMESPACE
        || !data["metadata"]["annotations"][CLAIM_ANNOTATION].is_null()
    {
        return None;
    }
    let key = keys::object("", "persistentvolumes", None, metadata::text(data, "name"));
    let volume: PersistentVolume = codec::from_value(&*staged.read(&key)?).ok()?;
    let decoded: VolumeObject = codec::from_value(data).ok()?;
    let record = ClaimRecord::missing_annotation(&volume, &decoded)?;
    data["metadata"]["annotations"][CLAIM_ANNOTATION] = record.into();
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    // Every write of a Volume adds the record, so the store cannot hold one without it.
    #[test]
    fn a_volume_gets_the_record_of_its_claim_once() {
        let mut staged = StagedTxn::new(TestStore::default().view().clone());
        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"},
            "spec": {"claimRef": {"namespace": "n", "name": "c", "uid": "1"}},
            "status": {"phase": "Bound"},
        });
        staged.put(
            &keys::object("", "persistentvolumes", None, "pvc-1"),
            volume,
        );
        let mut data = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Volume",
            "metadata": {"namespace": VOLUME_NAMESPACE, "name": "pvc-1"},
            "spec": {"agent": "a", "pool": "p", "size": "1Mi"},
        });

        assert_eq!(record_claim(&mut staged, &mut data), Some(()));
        let text = data["metadata"]["annotations"][CLAIM_ANNOTATION].as_str();
        let record: ClaimRecord = codec::from_str(text.unwrap()).unwrap();
        assert_eq!(record.name, "c");
        assert_eq!(record_claim(&mut staged, &mut data), None);
    }
}
