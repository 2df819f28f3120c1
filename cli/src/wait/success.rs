//! Whether work has succeeded, may still do so, or never will. No I/O.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::dependency::indexes::EndedIndexes;
use stoa_manifests::kinds::Task;
use stoa_manifests::workload::IndexSet;

use crate::final_state::{FinalResult, StatusFinality, finality};

/// Returns the result of the work or of these indexes of it, once they have one.
pub(super) fn result(
    kind: &str,
    object: &Value,
    indexes: Option<&IndexSet>,
) -> Option<FinalResult> {
    let whole = match finality(kind, object) {
        StatusFinality::Stale => return None,
        StatusFinality::Open => None,
        StatusFinality::Final(result, _) => Some(result),
    };
    let Some(indexes) = indexes else {
        return whole;
    };

    let job: Job = codec::from_value(object).ok()?;
    let ended = EndedIndexes::of(job.status.as_ref());
    let has_ended = matches!(whole, Some(FinalResult::Succeeded | FinalResult::Failed(_)));
    match ended.result(indexes, has_ended) {
        Some(true) => Some(FinalResult::Succeeded),
        Some(false) => {
            let unsuccessful = indexes.without(&ended.succeeded).abbreviated();
            Some(FinalResult::Failed(format!(
                "index {unsuccessful} failed or did not run"
            )))
        }
        None => whole,
    }
}

/// Whether the object starts again after each end, and so never succeeds.
pub(super) fn always_restarts(kind: &str, object: &Value) -> bool {
    match kind {
        "Task" => codec::from_value::<Task>(object).is_ok_and(|task| task.spec.is_service()),
        "Pod" => {
            let spec = codec::from_value::<Pod>(object)
                .ok()
                .and_then(|pod| pod.spec);
            spec.is_some_and(|spec| spec.restart_policy.as_deref() == Some("Always"))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn indexes_end_before_their_array() {
        let mut job = json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"},
            "spec": {"completions": 4, "template": {}},
            "status": {"active": 1, "completedIndexes": "0,1", "failedIndexes": "2"},
        });
        let of = |job: &Value, indexes| {
            result("Job", job, Some(&IndexSet::parse(Some(indexes), i32::MAX)))
        };
        let failed = |index| {
            Some(FinalResult::Failed(format!(
                "index {index} failed or did not run"
            )))
        };
        assert_eq!(of(&job, "0-1"), Some(FinalResult::Succeeded));
        assert_eq!(of(&job, "1-2"), failed(2));
        assert_eq!(of(&job, "2-3"), None);
        assert_eq!(result("Job", &job, None), None);

        job["status"]["conditions"] = json!([{"type": "Failed", "status": "True"}]);
        assert_eq!(of(&job, "1"), Some(FinalResult::Succeeded));
        assert_eq!(of(&job, "3"), failed(3));
    }
}
