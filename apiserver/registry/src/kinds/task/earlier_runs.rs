//! `status.earlierRuns` of a Task: what a new attempt would otherwise overwrite.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::Value;
use stoa_manifests::kinds::{RunSummary, Task};

use crate::field::field;
use crate::task_fields::decode_status;

/// A service restarts without end, and every write of its status carries the list.
const KEPT_MAX: usize = 5;

/// Adds the run of `old` to the list, if this write of the status begins another attempt.
pub(super) fn record(object: &mut Value, old: &Value, now: Timestamp) {
    let attempt = |task: &Value| field!(Task, status?.attempt).get(task).unwrap_or(0);
    if attempt(object) > attempt(old)
        && let Some(before) = decode_status(old).filter(|it| it.state.is_terminal())
    {
        let ended = RunSummary {
            requeued_at: Some(MicroTime(now)),
            ..before.run_summary()
        };
        let mut runs = before.earlier_runs;
        runs.push(ended);
        runs.drain(..runs.len().saturating_sub(KEPT_MAX));
        field!(Task, status?.earlier_runs).set(object, runs);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_latest_runs_are_kept_each_with_the_start_of_its_wait() {
        let mut task = json!({"status": {"state": "Failed", "attempt": 0}});
        for attempt in [1, 2, 3, 4, 5, 6, 7, 7] {
            let old = task.clone();
            task["status"]["attempt"] = json!(attempt);
            record(&mut task, &old, Timestamp::from_second(attempt).unwrap());
        }
        let runs = decode_status(&task).unwrap().earlier_runs.into_iter();
        let runs = runs.map(|run| (run.attempt, run.queued_at.unwrap().0.as_second()));
        assert_eq!(
            Vec::from_iter(runs),
            [(2, 2), (3, 3), (4, 4), (5, 5), (6, 6)]
        );
    }
}
