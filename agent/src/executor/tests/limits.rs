//! Scenarios in which an executor's limits follow its tasks, or it fails to start.

use stoa_runtime::CgroupLimits;

use super::*;

/// Describes limits, unless the executor and its tasks request nothing.
pub(super) fn describe(limits: CgroupLimits) -> Option<String> {
    let cpu = limits.cpu_limit.map(|limit| format!(" up to {limit}m"));
    let memory = limits.memory_bytes.map(|all| format!(" {}Mi", all >> 20));
    let (cpu, memory) = (cpu.unwrap_or_default(), memory.unwrap_or_default());
    let request = limits.cpu_request;
    (request > 0).then(|| format!("resize {request}m{cpu}{memory}"))
}

fn add_task(fixture: &mut ExecutorFixture, id: &str, limits: &Value, of_info: &Value) -> String {
    let info = json!({"task_id": {"value": id}, "limits": of_info});
    let spec = json!({
        "executor": EXECUTOR, "mesos": {"task": info},
        "resources": {"cpus": "1", "mem": "512Mi"}, "limits": limits,
    });
    fixture.add(&format!("f.{id}"), &spec);
    fixture.change(&format!("f.{id}"), &json!({}))
}

#[test]
fn limits_follow_the_tasks() {
    let mut fixture = ExecutorFixture::subscribed();
    let none = json!({});
    let own = json!({"spec": {"resources": {"cpus": "0.1", "mem": "64Mi"}}});
    assert_eq!(fixture.change(EXECUTOR, &own), "resize 100m 64Mi");
    let plain = add_task(&mut fixture, "A", &none, &none);
    assert_eq!(plain, "resize 1100m 576Mi, LAUNCH A");
    let limited = add_task(
        &mut fixture,
        "B",
        &json!({"cpus": "2", "mem": "1Gi"}),
        &none,
    );
    assert_eq!(limited, "resize 2100m up to 3100m 1600Mi, LAUNCH B");
    let infinite = json!({"cpus": {"value": f64::MAX}, "mem": {"value": f64::MAX}});
    let unlimited = add_task(&mut fixture, "C", &none, &infinite);
    assert_eq!(unlimited, "resize 3100m, LAUNCH C");
    fixture.send_update("C", "TASK_FINISHED", 'A');
    assert_eq!(
        fixture.write(),
        "f.C Finished, resize 2100m up to 3100m 1600Mi"
    );
    fixture.restart();
    assert_eq!(fixture.sync(), "resize 2100m up to 3100m 1600Mi");
}

#[test]
fn an_executor_that_cannot_start_fails_its_tasks_at_once() {
    let started = json!("2026-01-01T00:00:00.000000Z");
    for (reason, started, expected) in [
        ("FetchFailed", Value::Null, "LaunchFailed"),
        ("ErrImagePull", Value::Null, "LaunchFailed"),
        ("CommandFailed", started.clone(), "ExecutorTerminated"),
        ("MemoryLimit", started, "MemoryLimit"),
    ] {
        let mut fixture = ExecutorFixture::new();
        fixture.add_task("T");
        let status =
            json!({"state": "Failed", "reason": reason, "message": "why", "startedAt": started});
        fixture.change(EXECUTOR, &json!({"status": status}));
        assert_eq!(fixture.write(), "f.T Failed");
        assert_eq!(fixture.status("T")["reason"], expected);
        let message = fixture.status("T")["message"].as_str().unwrap();
        assert!(message.ends_with(": why"), "{message}");
    }
}
