//! Removes the annotation `stoa.dev/uid` from the namespaces that no administrator has given that uid.
//!
//! Releases up to 0.3.0 did not know the annotation, so anybody who could edit a namespace could store
//! any value. It has never given a task a uid. If it stayed, it would seem to, and an administrator who
//! sets the same value would change nothing.

use bytes::Bytes;
use serde_json::Value;
use stoa_manifests::kinds::namespace_uid::UID_ANNOTATION;
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use super::{Step, keys_of};
use crate::plugins::namespace_uid;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "unchecked uids of namespaces",
    runs_on_copies: false,
    keys: |view| keys_of(view, "", "namespaces"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    let Some(stored) = staged.read(key) else {
        return Ok(());
    };
    let name = metadata::text(&stored, "name");
    let uid = &stored["metadata"]["annotations"][UID_ANNOTATION];
    if uid.is_null() || namespace_uid::assigned(staged, name).is_some() {
        return Ok(());
    }

    tracing::warn!(namespace = name, %uid, "removing the unchecked annotation {UID_ANNOTATION}");
    let mut namespace = Value::clone(&stored);
    let fields = metadata::map_mut(&mut namespace);
    if let Some(Value::Object(annotations)) = fields.get_mut("annotations") {
        annotations.remove(UID_ANNOTATION);
        if annotations.is_empty() {
            fields.remove("annotations");
        }
    }
    staged.put(key, namespace);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_objects::keys;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn only_the_owner_of_a_uid_keeps_the_annotation() {
        let cases = [
            (
                "owner",
                json!({UID_ANNOTATION: "2000"}),
                json!({UID_ANNOTATION: "2000"}),
            ),
            (
                "twin",
                json!({UID_ANNOTATION: "2000", "a": "b"}),
                json!({"a": "b"}),
            ),
            ("unrecorded", json!({UID_ANNOTATION: "3000"}), Value::Null),
            ("root", json!({UID_ANNOTATION: "0"}), Value::Null),
            ("plain", json!({"a": "b"}), json!({"a": "b"})),
        ];
        let namespaces = cases.each_ref().map(|(name, annotations, _)| {
            let metadata = json!({"name": name, "annotations": annotations});
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        });
        let mut store = TestStore::with(&namespaces);
        let record =
            json!({"kind": "UidOwner", "apiVersion": "internal", "metadata": {"name": "owner"}});
        store.put(&keys::namespace_uid(2000), record);

        store.migrate(&STEP);

        for (name, _, expected) in cases {
            let namespace = store.get("Namespace", "", name);
            assert_eq!(namespace["metadata"]["annotations"], expected, "{name}");
        }
    }
}
