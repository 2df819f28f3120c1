//! Gives each login of the Mesos API the time at which it was issued.
//!
//! Builds up to commit cc235a3 did not record it, and later releases took the Secret's creation instead.

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use super::{Step, keys_of};
use crate::kinds::secret::token::NAME_ANNOTATION;
use crate::plugins::login::ISSUED_AT;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "issue times of logins",
    runs_on_copies: true,
    keys: |view| keys_of(view, "", "secrets"),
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
    let annotations = &stored["metadata"]["annotations"];
    let account = annotations[NAME_ANNOTATION].as_str().unwrap_or_default();
    let is_login = stored["type"] == "kubernetes.io/basic-auth" && !account.is_empty();
    if !is_login || !annotations[ISSUED_AT].is_null() {
        return Ok(());
    }

    let mut login = Value::clone(&stored);
    let created_at = metadata::text(&stored, "creationTimestamp");
    login["metadata"]["annotations"][ISSUED_AT] = created_at.into();
    staged.put(key, login);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn a_login_without_a_time_was_issued_at_its_creation() {
        let [created, changed] = ["2026-12-24T00:00:00Z", "2026-12-25T00:00:00Z"];
        let cases = [
            ("old", json!({NAME_ANNOTATION: "a"}), Some(created)),
            (
                "new",
                json!({NAME_ANNOTATION: "a", ISSUED_AT: changed}),
                Some(changed),
            ),
            ("git", json!({"a": "b"}), None),
        ];
        let secrets = cases.each_ref().map(|(name, annotations, _)| {
            let metadata = json!({
                "namespace": "n", "name": name, "annotations": annotations, "creationTimestamp": created,
            });
            json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/basic-auth", "metadata": metadata})
        });
        let mut store = TestStore::with(&secrets);

        store.migrate(&STEP);

        for (name, _, expected) in cases {
            let secret = store.get("Secret", "n", name);
            assert_eq!(
                secret["metadata"]["annotations"][ISSUED_AT].as_str(),
                expected,
                "{name}"
            );
        }
    }
}
