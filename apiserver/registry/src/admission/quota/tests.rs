//! Table tests for quotas: what is charged, what is rejected, and the error messages.

use super::measure::ONE;
use super::*;

#[test]
fn names_of_entries() {
    let text = String::from;
    for (name, measure) in [
        (
            "count/tasks.stoa.dev",
            Some(QuotaMeasure::Count(text("stoa.dev"), text("tasks"))),
        ),
        (
            "gold.storageclass.storage.k8s.io/requests.storage",
            Some(QuotaMeasure::Storage(Some(text("gold")))),
        ),
        (
            "gpu.deviceclass.resource.k8s.io/devices",
            Some(QuotaMeasure::Unsupported),
        ),
        (
            "count/configmaps",
            Some(QuotaMeasure::Count(text(""), text("configmaps"))),
        ),
        (
            "secrets",
            Some(QuotaMeasure::Count(text(""), text("secrets"))),
        ),
        ("tasks", Some(QuotaMeasure::Tasks)),
        ("cpu", Some(QuotaMeasure::Requests(text("cpus")))),
        ("requests.memory", Some(QuotaMeasure::Requests(text("mem")))),
        ("limits.mem", Some(QuotaMeasure::Limits(text("mem")))),
        (
            "requests.example.com/fpga",
            Some(QuotaMeasure::Requests(text("example.com/fpga"))),
        ),
        ("services.nodeports", Some(QuotaMeasure::NodePorts)),
        (
            "ephemeral-storage",
            Some(QuotaMeasure::Requests(text("disk"))),
        ),
        (
            "requests.nvidia.com/gpu",
            Some(QuotaMeasure::Requests(text("gpus"))),
        ),
        (
            "limits.amd.com/gpu",
            Some(QuotaMeasure::Requests(text("gpus"))),
        ),
        ("count/", None),
        ("limits.", None),
        ("fridges", None),
    ] {
        assert_eq!(QuotaMeasure::parse(name), measure, "{name}");
    }
}

#[test]
fn amounts_of_entries() {
    let count = QuotaMeasure::parse("count/tasks.stoa.dev").unwrap();
    for (measure, value, expected) in [
        (&count, json!("10"), Ok(10_000)),
        (&count, json!(3), Ok(3_000)),
        (&count, json!("1500m"), Err("must be an integer")),
        (
            &count,
            json!("-1"),
            Err("must be greater than or equal to 0"),
        ),
        (
            &QuotaMeasure::parse("cpus").unwrap(),
            json!("500m"),
            Ok(500),
        ),
    ] {
        let found = measure.parse_amount(&value).map(Milli::get);
        assert_eq!(found, expected.map_err(str::to_owned), "{value}");
    }
}

fn quota(hard: &Value, used: &Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
}

fn task(resources: &Value, state: &str) -> Value {
    json!({"spec": {"resources": resources}, "status": {"state": state}})
}

fn outcome(quota: &Value, old: Option<&Value>, new: &Value) -> Result<Value, String> {
    let change = QuotaChange {
        group: GROUP,
        plural: "tasks",
        namespace: "default",
        old,
        new,
        priority_class: None,
    };
    let usage = TaskQuotaUsage::from_task(new);
    let before = old.map(TaskQuotaUsage::from_task);
    let wanted = charges_for(quota, &change, Some(&usage), before.as_ref())?;
    apply_charges(quota, &wanted, &[]).map(|charged| charged["status"]["used"].clone())
}

#[test]
fn charges() {
    let hard = json!({"count/tasks.stoa.dev": "2", "cpus": "1", "mem": "1Gi"});
    let used = json!({"count/tasks.stoa.dev": "1", "cpus": "0.5", "mem": "512Mi"});
    let own = quota(&hard, &used);
    let requests = |cpus: &str, mem: &str| task(&json!({"cpus": cpus, "mem": mem}), "Pending");
    for (old, new, expected) in [
        (
            None,
            requests("500m", "512Mi"),
            Ok(json!({"count/tasks.stoa.dev": "2", "cpus": "1", "mem": "1Gi"})),
        ),
        (
            None,
            requests("501m", "1Gi"),
            Err(
                "exceeded quota: q, requested: cpus=0.501,mem=1Gi, used: cpus=0.5,mem=512Mi, \
                 limited: cpus=1,mem=1Gi",
            ),
        ),
        (
            None,
            task(&json!({"cpus": 1}), "Pending"),
            Err("failed quota: q: must specify mem"),
        ),
        (
            Some(requests("250m", "512Mi")),
            requests("500m", "512Mi"),
            Ok(json!({"count/tasks.stoa.dev": "1", "cpus": "0.75", "mem": "512Mi"})),
        ),
        (
            Some(requests("2", "1Gi")),
            requests("1", "1Gi"),
            Ok(used.clone()),
        ),
    ] {
        let found = outcome(&own, old.as_ref(), &new);
        assert_eq!(found, expected.map_err(str::to_owned), "{new}");
    }
}

#[test]
fn terminal_tasks_use_no_quota() {
    let ended = TaskQuotaUsage::from_task(&task(&json!({"cpus": 4}), "Finished"));
    let measure = QuotaMeasure::parse("cpus").unwrap();
    assert_eq!(measure.usage_of(GROUP, "tasks", Some(&ended)), Milli::ZERO);
    let counted = QuotaMeasure::parse("count/tasks.stoa.dev").unwrap();
    assert_eq!(counted.usage_of(GROUP, "tasks", Some(&ended)), ONE);
    let running = TaskQuotaUsage::from_task(&task(&json!({"mem": "1Gi"}), "Running"));
    let limits = QuotaMeasure::parse("limits.mem").unwrap();
    assert_eq!(
        limits.format(
            "limits.mem",
            limits.usage_of(GROUP, "tasks", Some(&running))
        ),
        "1Gi"
    );
}

#[test]
fn usage_above_the_limit_blocks_without_overflow() {
    let over = quota(
        &json!({"count/tasks.stoa.dev": "1"}),
        &json!({"count/tasks.stoa.dev": "5"}),
    );
    let failure = outcome(&over, None, &task(&json!({}), "Pending")).unwrap_err();
    assert_eq!(
        failure,
        "exceeded quota: q, requested: count/tasks.stoa.dev=1, used: count/tasks.stoa.dev=5, \
         limited: count/tasks.stoa.dev=1"
    );
}
