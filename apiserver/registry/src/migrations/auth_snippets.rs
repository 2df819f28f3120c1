//! Ends each directive of an Ingress's `auth-snippet` with a semicolon.
//!
//! Releases 0.3.0 to 0.5.0 also ended a directive at the end of its line. Such a snippet is now invalid,
//! and would close the paths of its Ingress, so the annotation itself has to change.

use bytes::Bytes;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::ingress::IngressSettings;
use stoa_objects::status::StatusError;

use super::{Step, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "semicolons in the auth-snippet of Ingresses",
    runs_on_copies: true,
    keys: |view| keys_of(view, "networking.k8s.io", "ingresses"),
    migrate,
};

const ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-snippet";

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    if let Some(repaired) = staged.read(key).and_then(|stored| with_semicolons(&stored)) {
        staged.put(key, repaired);
    }
    Ok(())
}

/// Returns the Ingress with a semicolon after each line of its snippet, if only that makes it valid.
fn with_semicolons(stored: &Value) -> Option<Value> {
    let snippet = stored["metadata"]["annotations"][ANNOTATION].as_str()?;
    let mut repaired = stored.clone();
    repaired["metadata"]["annotations"][ANNOTATION] = snippet.trim().replace('\n', ";\n").into();
    (problem_count(&repaired)? < problem_count(stored)?).then_some(repaired)
}

fn problem_count(ingress: &Value) -> Option<usize> {
    let ingress: Ingress = codec::from_value(ingress).ok()?;
    Some(IngressSettings::new(&ingress).problems.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn only_a_snippet_that_lacks_its_semicolons_changes() {
        let valid = "proxy_set_header X-A\n  1;\n";
        let forbidden = "deny all\nallow all";
        for (snippet, expected) in [
            (
                "proxy_set_header X-A 1\nproxy_set_header X-B 2\n",
                "proxy_set_header X-A 1;\nproxy_set_header X-B 2",
            ),
            (valid, valid),
            (forbidden, forbidden),
        ] {
            let annotations =
                json!({"nginx.ingress.kubernetes.io/auth-url": "http://a", ANNOTATION: snippet});
            let mut store = TestStore::with(&[json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
                "metadata": {"namespace": "n", "name": "x", "annotations": annotations},
            })]);
            store.migrate(&STEP);
            let ingress = store.get("Ingress", "n", "x");
            assert_eq!(ingress["metadata"]["annotations"][ANNOTATION], expected);
        }
    }
}
