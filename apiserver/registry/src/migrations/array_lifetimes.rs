//! Removes the lifetime of a week that `stoa run` gave arrays and jobs with `--nodes` up to release 0.5.0.
//! Nobody has asked for the deletion of their results.

use serde_json::Value;

use super::array_annotations::ARRAY_ANNOTATION;
use super::{Step, edit, keys_of};

const WEEK_S: u32 = 7 * 86_400;

const LIFETIME: &str = "ttlSecondsAfterFinished";

pub(super) const STEP: Step = Step {
    name: "the lifetimes of arrays",
    runs_on_copies: true,
    keys: |view| keys_of(view, "batch", "jobs"),
    migrate: |staged, _, key| {
        edit(staged, key, |_, job| remove_lifetime(job));
        Ok(())
    },
};

/// Returns `None` if a user has chosen the lifetime, or has written the Job herself.
fn remove_lifetime(job: &mut Value) -> Option<()> {
    let template = &job["spec"]["template"];
    let is_from_run = template["metadata"]["annotations"][ARRAY_ANNOTATION] == "true"
        && template["spec"]["containers"][0]["name"] == "main"
        && template["spec"]["automountServiceAccountToken"] == false
        && job["metadata"]["ownerReferences"].is_null();
    if !is_from_run || job["spec"][LIFETIME] != WEEK_S {
        return None;
    }
    job["spec"].as_object_mut()?.remove(LIFETIME);
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn only_the_default_of_stoa_run_is_removed() {
        let marked = json!({ARRAY_ANNOTATION: "true"});
        for (annotations, container, seconds, is_kept) in [
            (&marked, "main", WEEK_S, false),
            (&marked, "main", 3_600, true),
            (&marked, "own", WEEK_S, true),
            (&json!({}), "main", WEEK_S, true),
        ] {
            let pod =
                json!({"automountServiceAccountToken": false, "containers": [{"name": container}]});
            let template = json!({"metadata": {"annotations": annotations}, "spec": pod});
            let mut store = TestStore::with(&[json!({
                "apiVersion": "batch/v1", "kind": "Job", "metadata": {"namespace": "n", "name": "j"},
                "spec": {LIFETIME: seconds, "template": template},
            })]);
            store.migrate(&STEP);

            let job = store.get("Job", "n", "j");
            assert_eq!(job["spec"][LIFETIME] == seconds, is_kept, "{job}");
        }
    }
}
