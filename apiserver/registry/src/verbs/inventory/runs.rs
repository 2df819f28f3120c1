//! Compares a reported run with the task of its name.
//!
//! | the cluster has | action |
//! |---|---|
//! | the task with this run, on this agent | none: the agent reports its status as usual |
//! | the task as it was before this run | the run is adopted |
//! | the task with a later run, or with this run on another agent | none: the agent stops it, because it is no longer bound there |
//! | no such task | `pods.rs` recreates it, or else the agent stops the run |

use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::kinds::{RunTerms, RunTime, Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::ports::TaskAllocation;
use stoa_manifests::resources::Ranges;
use stoa_manifests::wire::KnownRun;
use stoa_objects::metadata;

use crate::field::field;
use crate::task_fields::TaskFields;
use crate::verbs::accept::placement::{TaskPlacement, status_before};

/// How a run in an agent's inventory relates to the cluster's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InventoryVerdict {
    /// The cluster has it.
    Known,
    /// The cluster has the task as it was before this run.
    Adopted,
    /// The cluster has a later run, or has this one on another agent.
    Superseded,
    /// The cluster has no such task.
    Unknown,
}

/// Classifies a run, given the stored task of the same name. `has_resumed` is false until a restored
/// cluster places tasks again.
#[must_use]
pub(super) fn classify(
    task: Option<&Value>,
    run: &KnownRun,
    agent: &str,
    has_resumed: bool,
) -> InventoryVerdict {
    let is_same =
        |task: &&Value| task["kind"] == "Task" && metadata::text(task, "uid") == run.uid.as_str();
    let Some(task) = task.filter(is_same) else {
        return InventoryVerdict::Unknown;
    };
    let TaskFields { spec, status } = TaskFields::of(task);
    let state = status.state;
    let attempt = status.attempt;
    let own = u64::from(run.attempt);
    let is_here = spec.agent == Some(agent);
    if own < attempt {
        InventoryVerdict::Superseded
    } else if state == TaskState::Pending {
        // A task that is being deleted is not adopted.
        if metadata::is_deleting(task) {
            InventoryVerdict::Superseded
        } else {
            InventoryVerdict::Adopted
        }
    } else if own == attempt {
        if is_here {
            InventoryVerdict::Known
        } else {
            InventoryVerdict::Superseded
        }
    } else if has_resumed && state.is_active() && !started_after(run, status.bound_at) {
        // It was placed after the restore, because this agent did not report in time.
        InventoryVerdict::Superseded
    } else {
        InventoryVerdict::Adopted
    }
}

/// True if the command was started after this time.
fn started_after(run: &KnownRun, bound_at: &str) -> bool {
    let bound_us = bound_at.parse().ok().map(Timestamp::as_microsecond);
    run.started_us > bound_us
}

/// Returns the task bound to the agent that has its run. The agent reports its status next.
pub(super) fn adopt(
    task: Value,
    run: &KnownRun,
    agent: &str,
    now: Timestamp,
) -> Result<Value, serde_json::Error> {
    let spec = field!(Task, spec).decode(&task)?;
    let before = TaskStatus {
        attempt: run.attempt,
        ..status_before(&task, &spec)?
    };
    let host_ports = run
        .ports
        .iter()
        .filter_map(|port| u16::try_from(port.host_port?).ok());
    let mut resources = spec.resources.exact().unwrap_or_default();
    resources.set_ports(
        resources
            .ports()
            .union(&Ranges::new(host_ports.map(|port| (port, port)))),
    );
    let terms = RunTerms {
        run_time: Some(RunTime {
            max: run.max_run_time,
            max_grace_period: run.max_grace_period,
            ..RunTime::default()
        }),
        ..RunTerms::default()
    };
    let placement = TaskPlacement {
        agent,
        reservation: run.reservation.as_deref(),
        reserved: &Default::default(),
        pool: run.pool.as_deref(),
        is_revocable: run.revocable,
        terms: &terms,
        reason: "Adopted",
        allocation: &TaskAllocation {
            resources,
            ports: run.ports.clone(),
        },
    };
    Ok(placement.bind(task, &spec, &before, now))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const BOUND_AT: &str = "1970-01-01T00:00:10.000000Z";

    fn run(attempt: u32, started_us: Option<i64>) -> KnownRun {
        KnownRun {
            namespace: "n".to_owned(),
            name: "t".to_owned(),
            uid: "u".to_owned(),
            attempt,
            started_us,
            ..KnownRun::default()
        }
    }

    fn task(state: &str, attempt: u32, agent: &str) -> Value {
        json!({
            "kind": "Task", "metadata": {"name": "t", "namespace": "n", "uid": "u"},
            "spec": {"framework": "f", "agent": agent, "command": ["true"]},
            "status": {"state": state, "attempt": attempt, "boundAt": BOUND_AT},
        })
    }

    #[test]
    fn runs_are_classified() {
        let later = Some(11_000_000);
        let earlier = Some(9_000_000);
        let table = [
            ("Pending", 1, "", run(1, later), InventoryVerdict::Adopted),
            ("Pending", 1, "", run(3, None), InventoryVerdict::Adopted),
            (
                "Pending",
                1,
                "",
                run(0, later),
                InventoryVerdict::Superseded,
            ),
            ("Running", 1, "a1", run(1, later), InventoryVerdict::Known),
            ("Finished", 1, "a1", run(1, later), InventoryVerdict::Known),
            (
                "Running",
                1,
                "a2",
                run(1, later),
                InventoryVerdict::Superseded,
            ),
            ("Running", 1, "a2", run(2, later), InventoryVerdict::Adopted),
            (
                "Running",
                1,
                "a2",
                run(2, earlier),
                InventoryVerdict::Superseded,
            ),
            (
                "Running",
                1,
                "a1",
                run(2, None),
                InventoryVerdict::Superseded,
            ),
            (
                "Failed",
                1,
                "a2",
                run(2, earlier),
                InventoryVerdict::Adopted,
            ),
        ];
        for (state, attempt, agent, run, wanted) in table {
            let task = task(state, attempt, agent);
            let found = classify(Some(&task), &run, "a1", true);
            assert_eq!(found, wanted, "{state} {attempt} on {agent:?}: {run:?}");
        }
        assert_eq!(
            classify(None, &run(0, later), "a1", true),
            InventoryVerdict::Unknown
        );
        let other = KnownRun {
            uid: "v".to_owned(),
            ..run(0, later)
        };
        let task = task("Pending", 0, "");
        assert_eq!(
            classify(Some(&task), &other, "a1", true),
            InventoryVerdict::Unknown
        );
    }

    #[test]
    fn an_adopted_task_is_bound_with_its_run() {
        let known = KnownRun {
            reservation: Some("r".to_owned()),
            ..run(2, None)
        };
        let now = BOUND_AT.parse().unwrap();
        let task = adopt(task("Pending", 1, "a2"), &known, "a1", now).unwrap();
        assert_eq!(task["spec"]["agent"], "a1");
        assert_eq!(task["spec"]["reservation"], "r");
        assert_eq!(task["status"]["state"], "Staging");
        assert_eq!(task["status"]["attempt"], 2);
    }

    #[test]
    fn the_latest_run_wins_until_placement_resumes() {
        let adopted = task("Staging", 1, "a2");
        let found = classify(Some(&adopted), &run(2, Some(9_000_000)), "a1", false);
        assert_eq!(found, InventoryVerdict::Adopted);
    }
}
