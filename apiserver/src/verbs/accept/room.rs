//! Whether tasks fit into what was offered, and whether their executors are there.
//!
//! A task that does not fit takes nothing from the others, and has one cause of its own. Without the tasks that the
//! causes name, the same request succeeds.

use std::collections::BTreeSet;

use manifests::kinds::TaskSpec;
use manifests::lifecycle::TaskState;
use manifests::ports::{self, Taken};
use manifests::resources::{Ranges, ResourceList, Resources, Short};
use objects::metadata;
use objects::status::Cause;
use serde::Deserialize;
use serde_json::Value;

use super::bind::{Accepted, Candidate};

/// In what all offers of one acceptance have to agree.
const ALIKE: [&str; 3] = ["agent", "pool", "reservation"];

/// What all accepted offers hold together.
pub(super) fn of(accepted: &Accepted<'_>, causes: &mut Vec<Cause>) -> Resources {
    let first = accepted.offer;
    let mut names = BTreeSet::from([metadata::text(first, "name")]);
    let mut room = offered(first);
    for (n, offer) in accepted.further.iter().enumerate() {
        let (name, place) = (metadata::text(offer, "name"), format!("offers[{n}]"));
        let differs = |field: &&&str| offer["spec"][**field] != first["spec"][**field];
        if !names.insert(name) {
            causes.push(Cause::of(place, format!("Duplicate value: {name:?}")));
        } else if let Some(field) = ALIKE.iter().find(differs) {
            let text = format!("Invalid value: {name:?}: it is of another {field}");
            causes.push(Cause::of(place, text));
        } else {
            match room.checked_add(&offered(offer)) {
                Ok(sum) => room = sum,
                Err(error) => causes.push(Cause::of(place, format!("Invalid value: {error}"))),
            }
        }
    }
    room
}

/// What an offer holds; nothing if that cannot be read.
fn offered(offer: &Value) -> Resources {
    let list = Option::<ResourceList>::deserialize(&offer["spec"]["resources"]);
    let list = list.unwrap_or_default().unwrap_or_default();
    list.exact().unwrap_or_default()
}

/// Finds room for each task, and answers what each takes, in the same order. Executors come first, because others
/// need them.
pub(super) fn check(
    room: &Resources,
    tasks: &[Candidate],
    running: &BTreeSet<String>,
    causes: &mut Vec<Cause>,
) -> Vec<Taken> {
    let mut left = room.clone();
    let kept = ports::named(tasks.iter().map(|task| &task.spec));
    let mut taken = vec![Taken::default(); tasks.len()];
    let mut executors: BTreeSet<&str> = running.iter().map(String::as_str).collect();
    let needs_none = |(_, task): &(usize, &Candidate)| task.spec.executor.is_none();
    let (first, others): (Vec<_>, Vec<_>) = tasks.iter().enumerate().partition(needs_none);
    for (n, task) in first.into_iter().chain(others) {
        match fit(&task.spec, &left, &kept, &executors) {
            Ok(own) => {
                left = left.saturating_sub(&own.resources);
                if let Some(place) = taken.get_mut(n) {
                    *place = own;
                }
                let mesos = task.spec.mesos.as_ref();
                let is_executor = mesos.is_some_and(|mesos| mesos.executor.is_some());
                executors.extend(is_executor.then(|| task.name()));
            }
            Err(cause) => causes.push(Cause {
                field: format!("tasks[{n}].{}", cause.field),
                ..cause
            }),
        }
    }
    taken
}

/// What the task takes of what is left.
fn fit(
    task: &TaskSpec,
    left: &Resources,
    kept: &Ranges,
    executors: &BTreeSet<&str>,
) -> Result<Taken, Cause> {
    if let Some(executor) = &task.executor
        && !executors.contains(executor.as_str())
    {
        let text = format!(
            "Not found: executor {executor:?} does not run on the agent, and is not launched with the task"
        );
        return Err(Cause::of("spec.executor", text));
    }
    let asked = task.resources.exact().map_err(|problems| {
        let (keys, texts): (Vec<_>, Vec<_>) =
            problems.into_iter().map(|p| (p.key, p.message)).unzip();
        let place = format!("spec.resources.{}", keys.join(","));
        Cause::of(place, format!("Invalid value: {}", texts.join("; ")))
    })?;
    ports::take(task, asked, left, kept).map_err(|shorts| {
        let shorts: Vec<String> = shorts.iter().map(Short::to_string).collect();
        let text = format!("Invalid value: {} of what was offered", shorts.join("; "));
        Cause::of("spec.resources", text)
    })
}

/// True of an executor of the framework that runs on the offer's agent.
pub(super) fn is_executor(task: &Value, offer: &Value, framework: &str) -> bool {
    let (spec, state) = (&task["spec"], &task["status"]["state"]);
    let state = TaskState::deserialize(state).unwrap_or_default();
    !spec["mesos"]["executor"].is_null()
        && spec["framework"] == framework
        && spec["agent"] == offer["spec"]["agent"]
        && state.is_active()
        && state != TaskState::Killing
        && spec["killed"] != true
        && !metadata::is_deleting(task)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use manifests::kinds::Acceptance;
    use serde_json::json;

    use super::super::bind::{Refusal, bind};
    use super::*;

    fn offer(name: &str, agent: &str, ports: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {
            "framework": "f", "pool": "b", "agent": agent,
            "resources": {"cpus": "2", "ports": ports},
        }})
    }

    fn task(name: &str, cpus: &str, executor: Option<&str>) -> Value {
        json!({"metadata": {"name": name, "uid": name}, "spec": {
            "framework": "f", "executor": executor, "resources": {"cpus": cpus},
            "mesos": {"executor": name.starts_with('e').then(|| json!({}))},
        }})
    }

    /// Accepts offer `o` with these; returns the causes, or the offers as they are then.
    fn accept(further: &[Arc<Value>], tasks: Vec<Value>) -> Result<Vec<Value>, Vec<String>> {
        let accepted = Accepted {
            offer: &offer("o", "a1", "1-2"),
            further,
            executors: BTreeSet::from(["e9".to_owned()]),
        };
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        match bind(&accepted, tasks, &Acceptance::default(), now) {
            Ok(bound) => {
                assert!(bound.tasks.iter().all(|task| task["spec"]["pool"] == "b"));
                Ok(bound.offers)
            }
            Err(Refusal::Invalid(causes)) => Err(causes
                .iter()
                .map(|c| format!("{}: {}", c.field, c.message))
                .collect()),
            Err(Refusal::Stale(text)) => Err(vec![text]),
        }
    }

    #[test]
    fn tasks_may_use_all_offers_together() {
        let further = [offer("p", "a1", "3"), offer("q", "a1", "4")].map(Arc::new);
        let offers = accept(&further, vec![task("x", "5", None), task("y", "1", None)]).unwrap();
        let took: Vec<&Value> = offers
            .iter()
            .map(|o| &o["status"]["acceptedWith"])
            .collect();
        assert_eq!(took, [&json!("o"), &json!("o"), &Value::Null]);
        let all = &offers[2]["status"];
        assert_eq!(all["accepted"], json!({"cpus": "6", "ports": "1-4"}));
        assert_eq!(all["launched"].as_array().unwrap().len(), 2);
        let mut taken = offer("r", "a1", "5");
        taken["status"] = json!({"phase": "Declined"});
        for (other, expected) in [
            (
                offer("p", "a2", "3"),
                "offers[0]: Invalid value: \"p\": it is of another agent",
            ),
            (offer("o", "a1", "3"), "offers[0]: Duplicate value: \"o\""),
            (taken, "offers[0]: the offer is Declined, no longer Open"),
        ] {
            let refused = accept(&[Arc::new(other)], Vec::new()).unwrap_err();
            assert_eq!(refused, [expected]);
        }
    }

    #[test]
    fn each_task_that_does_not_fit_is_named_and_takes_nothing_from_the_others() {
        let gone = |executor: &str| {
            format!(
                "Not found: executor {executor:?} does not run on the agent, and is not launched with the task"
            )
        };
        let table = [
            (vec![task("x", "3", None), task("y", "2", None)],
             vec!["tasks[0].spec.resources: Invalid value: needs 3 cpus, 2 free of what was offered".to_owned()]),
            (vec![task("x", "1", Some("e1")), task("e1", "1", None)], vec![]),
            (vec![task("x", "1", Some("e9"))], vec![]),
            (vec![task("x", "1", Some("y")), task("y", "1", None)],
             vec![format!("tasks[0].spec.executor: {}", gone("y"))]),
            (vec![task("x", "1", Some("e1")), task("y", "1", None), task("e1", "3", None)],
             vec!["tasks[2].spec.resources: Invalid value: needs 3 cpus, 1 free of what was offered".to_owned(),
                  format!("tasks[0].spec.executor: {}", gone("e1"))]),
        ];
        for (tasks, expected) in table {
            let text = json!(tasks).to_string();
            let causes = accept(&[], tasks).err().unwrap_or_default();
            assert_eq!(causes, expected, "{text}");
        }
    }

    #[test]
    fn ports_are_given_out_when_a_task_is_bound() {
        let with = |name: &str, ports: Value| {
            let mut task = task(name, "1", None);
            task["spec"]["network"] = json!({"mode": "Bridge"});
            task["spec"]["ports"] = ports;
            task
        };
        let accept = |tasks: Vec<Value>| {
            let accepted = Accepted {
                offer: &offer("o", "a1", "100-110"),
                further: &[],
                executors: BTreeSet::new(),
            };
            let now = "2026-01-01T00:00:00Z".parse().unwrap();
            bind(&accepted, tasks, &Acceptance::default(), now)
        };
        let any = json!({"name": "http", "containerPort": 80, "hostPort": 0});
        let fixed = json!({"containerPort": 81, "hostPort": 100});
        let bound = accept(vec![
            with("x", json!([any])),
            with("y", json!([any, fixed])),
        ])
        .unwrap();
        let found = bound.tasks.iter().map(|task| {
            let ports = task["status"]["ports"].as_array().unwrap().iter();
            let ports: Vec<_> = ports.map(|port| port["hostPort"].to_string()).collect();
            let charged = &task["status"]["process"]["resources"]["ports"];
            format!("{} of {charged}", ports.join(" "))
        });
        // The second task asks for 100 by number.
        let expected = ["101 of \"101\"", "102 100 of \"100,102\""];
        assert_eq!(found.collect::<Vec<_>>(), expected);
        let Err(Refusal::Invalid(causes)) = accept(vec![with("z", json!(vec![any; 12]))]) else {
            panic!("there are eleven ports");
        };
        assert!(causes[0].message.contains("needs 12 ports, 11 free"));
    }

    #[test]
    fn an_executor_runs_on_the_same_agent_for_the_same_framework() {
        let offer = offer("o", "a1", "1");
        let executor = |field: &str, value: Value| {
            let mut task = task("e1", "1", None);
            task["spec"]["agent"] = "a1".into();
            task["status"] = json!({"state": "Running"});
            *task.pointer_mut(field).unwrap() = value;
            is_executor(&task, &offer, "f")
        };
        for (field, value, expected) in [
            ("/status/state", "Staging", true),
            ("/status/state", "Killing", false),
            ("/status/state", "Failed", false),
            ("/spec/agent", "a2", false),
            ("/spec/framework", "g", false),
        ] {
            assert_eq!(executor(field, value.into()), expected, "{field} {value}");
        }
        assert!(
            !executor("/spec/mesos", Value::Null),
            "a task like any other"
        );
    }
}
