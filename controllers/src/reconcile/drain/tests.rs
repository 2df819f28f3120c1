//! Tests when drains start and end, and what happens to the tasks.

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{self, Afterwards};

use super::decision::{DrainBlocker, DrainDecision, decide};
use super::transitions::{DrainTransition, next_transition};
use crate::model::{Cacheable, CachedAgent, CachedTask, ObjectKey};
use crate::time::UnixMillis;

/// All times in these tests are within a minute after this.
const NOW: UnixMillis = UnixMillis::from_ms(1_000_000);

fn agent(spec: &Value) -> CachedAgent {
    let meta = json!({ "name": "n1" });
    let status = json!({ "phase": "Ready" });
    let kind: kinds::Agent = serde_json::from_value(json!({
        "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": meta, "spec": spec, "status": status,
    }))
    .unwrap();
    CachedAgent::parse(kind, NOW)
}

/// Returns the time this many seconds from now.
fn time(seconds: i64) -> String {
    let now = jiff::Timestamp::from_second(1_000 + seconds);
    now.unwrap().to_string()
}

#[test]
fn drains_start_and_end_according_to_the_spec() {
    let now = json!({ "from": time(-5), "until": time(5) });
    let later = json!({ "from": time(5) });
    let over = json!({ "until": time(-5) });
    let since = time(-9);
    let own = json!({ "since": since });
    let of_window = json!({ "since": since, "afterwards": "Uncordon" });
    for (spec, expected) in [
        (json!({}), "-"),
        (json!({ "drain": {} }), "begin"),
        (
            json!({ "unschedulable": true, "drain": { "reason": "disk" } }),
            "begin disk",
        ),
        (json!({ "unschedulable": true, "drain": own }), "-"),
        (json!({ "drain": own }), "call off"),
        (
            json!({ "maintenance": [over, now] }),
            "begin maintenance until 1970-01-01T00:16:45Z, then uncordon",
        ),
        (
            json!({ "unschedulable": true, "maintenance": [now] }),
            "begin maintenance until 1970-01-01T00:16:45Z, then stay",
        ),
        (json!({ "maintenance": [later] }), "-"),
        (
            json!({ "unschedulable": true, "drain": of_window, "maintenance": [now] }),
            "-",
        ),
        (
            json!({ "unschedulable": true, "drain": of_window, "maintenance": [over] }),
            "uncordon",
        ),
        (
            json!({ "drain": of_window, "maintenance": [now] }),
            "call off",
        ),
        (
            json!({ "taints": [{ "key": "a", "effect": "NoExecute" }] }),
            "date",
        ),
        (
            json!({ "taints": [{ "key": "a", "effect": "NoSchedule" }] }),
            "-",
        ),
    ] {
        let reported = match next_transition(&agent(&spec), NOW) {
            None => "-".to_owned(),
            Some(DrainTransition::Start(drain)) => {
                let reason = drain.reason.map_or(String::new(), |why| format!(" {why}"));
                let then = match drain.afterwards {
                    None => "",
                    Some(Afterwards::Uncordon) => ", then uncordon",
                    Some(Afterwards::StayCordoned) => ", then stay",
                };
                format!("begin{reason}{then}")
            }
            Some(DrainTransition::Cancel) => "call off".to_owned(),
            Some(DrainTransition::EndMaintenance(Afterwards::Uncordon)) => "uncordon".to_owned(),
            Some(DrainTransition::EndMaintenance(Afterwards::StayCordoned)) => "stay".to_owned(),
            Some(DrainTransition::TimestampTaints) => "date".to_owned(),
        };
        assert_eq!(reported, expected, "{spec}");
    }
}

#[test]
fn task_is_evicted_when_unblocked_or_after_the_deadline() {
    let drained = |deadline: &str| {
        let drain = json!({ "since": time(-10), "deadline": deadline });
        agent(&json!({ "unschedulable": true, "drain": drain }))
    };
    let task = |restart: &str, killed: bool| {
        let spec = json!({
            "framework": "f", "agent": "n1", "command": ["true"],
            "restartPolicy": restart, "killed": killed,
        });
        let kind: kinds::Task = serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": { "name": "t", "namespace": "n" },
            "spec": spec, "status": { "state": "Running" },
        }))
        .unwrap();
        CachedTask::parse(kind, NOW)
    };
    let budget = ObjectKey::new("n", "b");
    let leaves = DrainDecision::Evict("agent n1 is drained".to_owned());
    for (restart, killed, is_kept, deadline, expected) in [
        ("Always", false, false, "1h", leaves.clone()),
        (
            "Always",
            false,
            true,
            "1h",
            DrainDecision::Blocked(DrainBlocker::Budget(budget.clone())),
        ),
        ("Always", false, true, "9s", leaves.clone()),
        (
            "Never",
            false,
            false,
            "1h",
            DrainDecision::Blocked(DrainBlocker::RunsToDeadline(Some(
                NOW + Span::from_secs(3_590),
            ))),
        ),
        ("Never", false, true, "9s", leaves),
        (
            "Always",
            true,
            true,
            "9s",
            DrainDecision::Blocked(DrainBlocker::Stopping(None)),
        ),
    ] {
        let task = task(restart, killed);
        let may_stop = || if is_kept { Err(budget.clone()) } else { Ok(()) };
        let reported = decide(
            &Default::default(),
            &task,
            &[&task],
            &drained(deadline),
            may_stop,
            NOW,
        );
        assert_eq!(
            reported, expected,
            "{restart} {killed} {is_kept} {deadline}"
        );
    }
}
