//! Warnings for values that are valid but probably mistakes, such as `mem: 128`, which is 128 bytes
//! here and 128 MB in Marathon.

use crate::codec;
use serde_json::Value;

use super::ValueAtPath;
use crate::resources::{ResourceList, suspicious_amount_warning};

/// Returns the warnings for a `stoa.dev` object, each prefixed with its field path. Other kinds
/// have none. Rule violations are reported as errors instead.
#[must_use]
pub fn warnings(kind: &str, object: &Value) -> Vec<String> {
    let root = ValueAtPath {
        path: String::new(),
        value: object,
    };
    let lists = resource_lists(kind, &root.field("spec"));
    let mut all: Vec<String> = lists.iter().flat_map(list_warnings).collect();
    if kind == "Framework" {
        all.extend(ignored_framework_fields(&root.field("spec")));
    }
    let spec = root.field("spec");
    all.extend(limits_without_unit(&spec));
    for member in spec.field("tasks").items() {
        all.extend(limits_without_unit(&member.field("spec")));
    }
    all
}

/// Warns of time limits that are bare numbers, which are minutes in Slurm.
fn limits_without_unit(spec: &ValueAtPath<'_>) -> Vec<String> {
    let of_pool = spec.field("runTime");
    let limits = [
        spec.field("maxRunTime"),
        of_pool.field("default"),
        of_pool.field("max"),
    ];
    let warnings = limits.iter().filter_map(|limit| {
        let number = limit.value.as_u64()?;
        let path = &limit.path;
        Some(format!(
            "{path}: {number} means seconds; write {number}s, or {number}m for minutes"
        ))
    });
    warnings.collect()
}

/// Returns a warning for each field that is set, and has no effect with the framework's scheduler.
fn ignored_framework_fields(spec: &ValueAtPath<'_>) -> Vec<String> {
    let is_set = |name: &str| !matches!(spec.field(name).value, Value::Null | Value::Bool(false));
    let (fields, condition): (&[&str], &str) = if is_set("mesos") {
        (&["policy", "failoverTeardown"], "on a Mesos framework")
    } else if spec.field("scheduler").text() != Some("External") {
        (
            &[
                "failoverTimeout",
                "failoverTeardown",
                "offerTimeout",
                "demand",
            ],
            "unless spec.scheduler is External",
        )
    } else if is_set("failoverTeardown") {
        return Vec::new();
    } else {
        (&["failoverTimeout"], "unless spec.failoverTeardown is true")
    };
    let ignored = fields.iter().filter(|name| is_set(name));
    ignored
        .map(|name| format!("spec.{name}: has no effect {condition}"))
        .collect()
}

/// Returns the resource lists that users write. Offers and Agents are written by programs.
fn resource_lists<'a>(kind: &str, spec: &ValueAtPath<'a>) -> Vec<ValueAtPath<'a>> {
    let of_task = |spec: &ValueAtPath<'a>| {
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let containers: Vec<_> = lists.iter().flat_map(ValueAtPath::items).collect();
        let theirs = containers.iter().flat_map(|container| {
            let own = container.field("resources");
            [own.field("requests"), own.field("limits")]
        });
        let own = [spec.field("resources"), spec.field("limits")];
        own.into_iter().chain(theirs).collect::<Vec<_>>()
    };
    match kind {
        "ResourcePool" => {
            let quota = spec.field("quota");
            let size = spec.field("frameworkDemand").field("size");
            vec![quota.field("guarantees"), quota.field("limits"), size]
        }
        "Framework" => {
            let demand = spec.field("demand");
            let size = demand.field("tasks").field("size");
            vec![demand.field("minimum"), demand.field("total"), size]
        }
        "Task" => of_task(spec),
        "TaskGroup" => {
            let members = spec.field("tasks");
            let specs = members.items().map(|member| member.field("spec"));
            specs.flat_map(|spec| of_task(&spec)).collect()
        }
        "Reservation" => vec![spec.field("resources")],
        _ => Vec::new(),
    }
}

fn list_warnings(list: &ValueAtPath<'_>) -> Vec<String> {
    let Ok(written) = codec::from_value::<ResourceList>(list.value) else {
        return Vec::new();
    };
    let messages = written.iter().filter_map(|(name, amount)| {
        Some(format!(
            "{}: {}",
            list.field(name).path,
            suspicious_amount_warning(name, amount)?
        ))
    });
    messages.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn likely_megabytes_get_a_warning() {
        let task = |mem: Value| json!({"spec": {"resources": {"cpus": 0.5, "mem": mem}}});
        let member = json!({"name": "a", "spec": {"limits": {"memory": 64}}});
        for (kind, object, expected) in [
            (
                "Task",
                task(json!(128)),
                vec!["spec.resources.mem: 128 is 128 bytes; if megabytes are meant, write 128Mi"],
            ),
            (
                "Task",
                task(json!("4000m")),
                vec![
                    "spec.resources.mem: 4000m is 4 bytes, because m means thousandths; if megabytes are meant, write 4000Mi",
                ],
            ),
            (
                "Task",
                task(json!("100Ki")),
                vec!["spec.resources.mem: 100Ki is less than any program needs"],
            ),
            (
                "Task",
                json!({"spec": {"resources": {"disk": "100Ki"}}}),
                vec![],
            ),
            (
                "TaskGroup",
                json!({"spec": {"tasks": [member]}}),
                vec![
                    "spec.tasks[0].spec.limits.memory: 64 is 64 bytes; if megabytes are meant, write 64Mi",
                ],
            ),
            (
                "ResourcePool",
                json!({"spec": {"quota": {"limits": {"disk": 1000}}}}),
                vec![
                    "spec.quota.limits.disk: 1000 is 1000 bytes; if megabytes are meant, write 1000Mi",
                ],
            ),
            ("Task", task(json!("1Mi")), vec![]),
            ("Task", task(json!(0)), vec![]),
            ("Task", task(json!("nonsense")), vec![]),
            ("Task", json!({"spec": {"resources": []}}), vec![]),
            ("ConfigMap", task(json!(128)), vec![]),
        ] {
            assert_eq!(warnings(kind, &object), expected, "{kind} {object}");
        }
    }

    #[test]
    fn framework_fields_without_effect_get_a_warning() {
        for (scheduler, teardown, mesos, expected) in [
            (
                "Builtin",
                false,
                None,
                "spec.failoverTimeout spec.offerTimeout spec.demand",
            ),
            ("External", false, None, "spec.failoverTimeout"),
            ("External", true, None, ""),
            (
                "External",
                true,
                Some(json!({})),
                "spec.policy spec.failoverTeardown",
            ),
        ] {
            let object = json!({"spec": {
                "scheduler": scheduler, "failoverTeardown": teardown, "mesos": mesos,
                "failoverTimeout": "1m", "offerTimeout": "1m", "demand": {}, "policy": "Fifo",
            }});
            let found = warnings("Framework", &object);
            let fields = found.iter().filter_map(|it| it.split(':').next());
            assert_eq!(Vec::from_iter(fields).join(" "), expected);
        }
    }
}
