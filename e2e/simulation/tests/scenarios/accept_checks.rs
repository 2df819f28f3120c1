//! Which tasks of an accept the allocator refuses, and for which field.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;

use crate::external_tasks::played;

const FRAMEWORK: &str = "pool p\nframework e pool=p external";

/// Launches new tasks with the script's first offer. Returns the refused fields, or `None` without an offer.
fn refused_fields(script: &str, specs: &[Value]) -> Option<String> {
    let mut sim = played(script);
    let offer = sim.server.all("offers").next()?;
    let offer = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
    let tasks = specs.iter().enumerate().map(|(n, spec)| {
        let mut task = json!({"metadata": {"name": format!("t{n}")}, "spec": spec});
        if spec["executor"].is_null() {
            task["spec"]["command"] = json!(["true"]);
        }
        task
    });
    let refused = sim.accept(&[(offer, json!({"tasks": Vec::from_iter(tasks)}))]);
    let fields = refused.err().map(|it| it.fields).unwrap_or_default();
    Some(fields.join(" ").replace("operations[0].", ""))
}

#[test]
fn each_task_that_does_not_fit_is_named_and_takes_nothing_from_the_others() {
    let specs = [3, 2, 1].map(|cpus| json!({"resources": {"cpus": cpus}}));
    let refused = refused_fields(&format!("{FRAMEWORK}\nagent n1 cpus=2"), &specs);
    assert_eq!(
        refused.unwrap(),
        "tasks[0].spec.resources tasks[2].spec.resources"
    );
}

#[test]
fn the_agent_must_suit_the_task() {
    let rack =
        |rack| json!({"constraints": [{"attribute": "rack", "operator": "In", "values": [rack]}]});
    let term = json!({"matchExpressions": [{"key": "zone", "operator": "Exists"}]});
    let required =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let script = format!("{FRAMEWORK}\nagent n1 cpus=2 rack=r1 away=5000..9000 can=Images");
    for (spec, field) in [
        (rack("r1"), ""),
        (rack("r2"), "tasks[0].spec.constraints"),
        (
            json!({"affinity": {"nodeAffinity": required}}),
            "tasks[0].spec.affinity",
        ),
        (json!({"hostUsers": false, "image": "i"}), "tasks[0].spec"),
        (json!({"expectedDuration": "10m"}), ""),
        (
            json!({"expectedDuration": "2h"}),
            "tasks[0].spec.expectedDuration",
        ),
    ] {
        assert_eq!(refused_fields(&script, &[spec]).unwrap(), field);
    }
}

#[test]
fn the_tolerations_of_the_framework_and_the_pool_count() {
    for (pool, framework, expected) in [
        ("a", "b", None),
        ("gpu", "b", Some("")),
        ("a", "gpu", Some("")),
    ] {
        let script = format!(
            "pool p tolerates={pool}
             framework e pool=p external tolerates={framework}
             agent n1 cpus=2 taint=gpu:NoSchedule"
        );
        assert_eq!(
            refused_fields(&script, &[json!({})]).as_deref(),
            expected,
            "{script}"
        );
    }
}

#[test]
fn a_preempting_task_may_bring_an_executor_of_a_lower_priority() {
    let script = "pool p preempts
         agent n1 cpus=2
         framework f pool=p
         task low framework=f cpus=2
         pass 1
         run low
         framework e pool=p external
         task urgent framework=e cpus=2 priority=9
         pass 8000
         killed low
         pass 1";
    let executor = json!({
        "resources": {"cpus": 1},
        "mesos": {"executor": {"executor_id": {"value": "t0"}}},
    });
    let task = json!({
        "resources": {"cpus": 1}, "priority": 9, "executor": "t0",
        "mesos": {"task": {"task_id": {"value": "t1"}}},
    });

    let alone = refused_fields(script, std::slice::from_ref(&executor));
    assert_ne!(alone.unwrap(), "");
    assert_eq!(refused_fields(script, &[executor, task]).unwrap(), "");
}
