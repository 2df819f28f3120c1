//! Which finished Pods count towards the minimum of a PodGroup, in the queue and in an accept.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn::format_micro_time;
use stoa_manifests::accept::GangId;
use stoa_manifests::kinds::Task;
use stoa_simulation::allocator::ControllerSimulation;

use crate::gang_topology::play;

/// Returns the Task of a Pod whose PodGroup needs two Pods.
fn pod(name: &str, job: Option<&str>) -> Value {
    let labels = job.map(|uid| json!({"batch.kubernetes.io/controller-uid": uid}));
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {"name": name, "namespace": "default", "labels": labels},
        "spec": {
            "framework": "f", "command": ["true"], "resources": {"cpus": "1"},
            "restartPolicy": "Never",
            "pod": {
                "uid": name, "restartPolicy": "Never",
                "gang": {"name": "g", "size": 2, "podGroup": "g"},
            },
        },
    })
}

fn finish(it: &mut ControllerSimulation) {
    play(it, "pass 2000");
    let at = format_micro_time(it.server.now_ms);
    let patch = json!({"status": {"state": "Finished", "finishedAt": at}});
    for name in ["p1", "p2"] {
        let key = ObjectKey::new("default", name);
        it.server.patch("tasks", &key, &patch).unwrap();
    }
    play(it, "pass 2000");
}

/// The Job of two Pods that finish, that of a third Pod, whether that is created before they finish,
/// and whether it may start alone.
const CASES: [(Option<&str>, Option<&str>, bool, bool); 5] = [
    (Some("a"), Some("b"), false, false),
    (None, None, false, false),
    (Some("a"), Some("a"), false, true),
    (Some("a"), Some("b"), true, true),
    (None, None, true, true),
];

#[test]
fn a_pod_group_that_is_used_again_is_a_gang_again() {
    for case @ (first, second, overlaps, starts) in CASES {
        let mut it = ControllerSimulation::default();
        play(&mut it, "pool p\nframework f pool=p\nagent n1 cpus=2");
        it.server.put("tasks", pod("p1", first)).unwrap();
        it.server.put("tasks", pod("p2", first)).unwrap();
        play(
            &mut it,
            "pass 100\nrun p1\nrun p2\nagent n1 cpus=2 cordoned",
        );
        if !overlaps {
            finish(&mut it);
        }
        it.server.put("tasks", pod("p3", second)).unwrap();
        if overlaps {
            finish(&mut it);
        }
        let tasks = play(&mut it, "agent n1 cpus=2\npass 1000\nshow tasks");
        assert_eq!(tasks.contains("p3 Staging"), starts, "{case:?}\n{tasks}");
        it.server.put("tasks", pod("p4", second)).unwrap();
        let tasks = play(&mut it, "pass 1000\nshow tasks");
        assert_eq!(tasks.matches("Staging").count(), 2, "{case:?}\n{tasks}");
    }
}

#[test]
fn an_accept_counts_the_same_pods() {
    let time = format_micro_time;
    for case @ (first, second, overlaps, starts) in CASES {
        let finished = json!({"state": "Finished", "queuedAt": time(1), "finishedAt": time(3)});
        let launched = json!({"state": "Staging", "queuedAt": time(if overlaps { 2 } else { 4 })});
        let tasks = [(first, finished), (second, launched)].map(|(job, status)| {
            let mut task = pod("p", job);
            task["status"] = status;
            stoa_manifests::codec::from_value::<Task>(&task).unwrap()
        });
        let gang = GangId::of(&tasks[0].spec).unwrap();
        let members = tasks.map(|task| gang.member(&task, false).unwrap());
        assert_eq!(gang.check_pods(&members).is_ok(), starts, "{case:?}");
    }
}
