//! Whether work of any kind has ended.

use serde_json::Value;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_manifests::{codec, lifecycle};

/// `resource` is a group and a plural. Returns `None` for what does not run to completion.
#[must_use]
pub fn has_finished(resource: (&str, &str), object: &Value) -> Option<bool> {
    let status = &object["status"];
    match resource {
        ("", "pods") | (GROUP, "taskgroups") => Some(matches!(
            status["phase"].as_str(),
            Some("Succeeded" | "Finished" | "Failed")
        )),
        ("batch", "jobs") => {
            let ends = ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"];
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            Some(conditions.any(|condition| {
                condition["status"] == "True" && ends.iter().any(|end| condition["type"] == *end)
            }))
        }
        (GROUP, "tasks") => Some(codec::from_value::<Task>(object).is_ok_and(|task| {
            let status = task.status.unwrap_or_default();
            let is_retried = lifecycle::should_retry(&task.spec, &status, 0).is_some();
            task.spec.killed || status.state.is_terminal() && !is_retried
        })),
        _ => None,
    }
}
