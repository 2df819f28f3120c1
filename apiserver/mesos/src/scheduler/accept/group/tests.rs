//! Tests of which task groups are launched, and as which Tasks.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::tests::{command, framework, info, names, offer};
use super::super::{AcceptPlan, ResolvedExecutor, executors, plan};
use super::*;

fn default_executor() -> Value {
    let cpus = json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.2}});
    json!({"type": "DEFAULT", "executor_id": {"value": "D"}, "resources": [cpus]})
}

fn group(executor: &Value, tasks: &[Value]) -> Value {
    let group = json!({"executor": executor, "task_group": {"tasks": tasks}});
    json!({"type": "LAUNCH_GROUP", "launch_group": group})
}

fn accept(operations: &[Value]) -> AcceptPlan {
    let new = |id: String| {
        let name = format!("f.{id}");
        (id, ResolvedExecutor::New { name })
    };
    let operations = &Vec::from_iter(operations.iter().cloned().map(OfferOperation::from));
    let resolved: BTreeMap<_, _> = executors(operations).into_iter().map(new).collect();
    plan(framework(), &[offer()], operations, &resolved, 0.0)
}

#[test]
fn groups_share_an_executor_that_is_charged_once() {
    let (executor, task) = (default_executor(), |id, cpus| info(id, cpus, &command()));
    let mut repeats = task("4", 0.4);
    repeats["executor"] = default_executor();
    let plan = accept(&[
        group(&executor, &[task("0", 0.4), task("1", 0.5)]),
        group(&executor, &[task("2", 0.2), task("3", 0.2)]),
        group(&executor, &[repeats]),
    ]);
    assert_eq!(names(&plan), ["f.D", "f.2", "f.3", "f.4"]);
    assert_eq!(plan.rejections.len(), 2, "the first group does not fit");
    let label = |n: usize| plan.tasks[n].metadata.clone().unwrap().labels;
    assert!(label(0).is_none() && label(1) == label(2) && label(2) != label(3));
    assert!(plan.tasks[0].spec.as_ref().unwrap().is_default_executor());
    let task = plan.tasks[1].spec.clone().unwrap();
    assert_eq!((task.mesos_parent(), &task.executor), (Some("f.D"), &None));
    let stored = task.mesos.unwrap().task.unwrap();
    assert_eq!(stored["executor"]["executor_id"]["value"], "D");
}

#[test]
fn a_custom_executor_gets_the_commands_of_a_group() {
    let executor =
        json!({"type": "CUSTOM", "executor_id": {"value": "E"}, "command": {"value": "e"}});
    let tasks = [info("1", 0.1, &command()), info("2", 0.1, &json!({}))];
    let plan = accept(&[group(&executor, &tasks)]);
    assert_eq!(names(&plan), ["f.E", "f.1", "f.2"]);
    let task = plan.tasks[1].spec.clone().unwrap();
    assert!(task.command.is_empty() && task.executor.is_some());
    assert_eq!(
        task.mesos.unwrap().task.unwrap()["command"]["value"],
        "true"
    );
    let annotations = plan.tasks[2].metadata.clone().unwrap().annotations.unwrap();
    assert!(annotations[POSITION_ANNOTATION].ends_with("/1/2"));
}

#[test]
fn invalid_groups_are_rejected_as_in_mesos() {
    let none = json!({});
    let docker = json!({"container": {"type": "DOCKER", "docker": {"image": "x"}}});
    let shares =
        |value| json!({"container": {"type": "MESOS", "linux_info": {"share_cgroups": value}}});
    let image = json!({"container": {"type": "MESOS", "mesos": {"image": {}}}});
    let checked = json!({"container": {"network_infos": [{}]}, "health_check": {"type": "TCP"}});
    let other = json!({"executor": {"type": "DEFAULT", "executor_id": {"value": "other"}}});
    for (of_executor, of_task, words) in [
        (&json!({"type": "UNKNOWN"}), &none, "type' must be set"),
        (
            &json!({"framework_id": {"value": "g"}}),
            &none,
            "another framework",
        ),
        (&command(), &none, "command' must not be set"),
        (&docker, &none, "not DOCKER"),
        (&image, &none, "has no image"),
        (&shares(true), &none, "must not be true"),
        (&none, &other, "is different"),
        (&none, &docker, "not DOCKER"),
        (&none, &checked, "executor's network"),
        (&none, &json!({"limits": {"cpus": {"value": 1}}}), "only if"),
        (&none, &shares(false), "same value"),
        (&none, &json!({"task_id": {"value": "1"}}), "duplicate ID"),
    ] {
        let (mut executor, mut second) = (default_executor(), info("2", 0.1, &command()));
        for (into, more) in [(&mut executor, of_executor), (&mut second, of_task)] {
            let more = more.as_object().unwrap().clone();
            into.as_object_mut().unwrap().extend(more);
        }
        let plan = accept(&[group(&executor, &[info("1", 0.1, &command()), second])]);
        assert_eq!((plan.tasks.len(), plan.rejections.len()), (0, 2), "{words}");
        let status = &plan.rejections[0]["update"]["status"];
        assert_eq!(status["reason"], "REASON_TASK_GROUP_INVALID");
        let message = status["message"].as_str().unwrap();
        assert!(message.contains(words), "{message}");
    }
}

#[test]
fn the_default_executor_runs_only_groups() {
    let task = info("1", 0.1, &json!({"executor": default_executor()}));
    let plan = accept(&[json!({"type": "LAUNCH", "launch": {"task_infos": [task]}})]);
    assert_eq!((plan.tasks.len(), plan.rejections.len()), (0, 1));
}

#[test]
fn an_executor_names_its_framework_by_the_mesos_id() {
    let own = json!({"id": {"value": "My Service"}});
    let mut executor = default_executor();
    executor["framework_id"] = own["id"].clone();
    let operations = [group(&executor, &[info("1", 0.1, &command())]).into()];
    let name = "f.d".to_owned();
    let resolved = BTreeMap::from([("D".to_owned(), ResolvedExecutor::New { name })]);
    let (mut framework, typed) = (framework(), own.clone().into());
    framework.info = &typed;
    let plan = plan(framework, &[offer()], &operations, &resolved, 0.0);
    let stored = plan.tasks[0]
        .spec
        .clone()
        .unwrap()
        .mesos
        .unwrap()
        .executor
        .unwrap();
    assert_eq!(stored["framework_id"], own["id"]);
}
