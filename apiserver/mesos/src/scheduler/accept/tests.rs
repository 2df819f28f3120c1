//! Tests of which tasks an ACCEPT launches and which it rejects.

use serde_json::json;

use super::*;

pub(super) fn offer() -> OfferSpec {
    serde_json::from_value(json!({
        "framework": "f", "pool": "default", "agent": "a1", "resources": {"cpus": "1", "mem": "100Mi"},
    }))
    .unwrap()
}

pub(super) fn info(id: &str, cpus: f64, more: &Value) -> Value {
    let mut info = json!({
        "name": "t", "task_id": {"value": id}, "agent_id": {"value": "a1"},
        "resources": [{"name": "cpus", "type": "SCALAR", "scalar": {"value": cpus}}],
    });
    for (field, value) in more.as_object().unwrap() {
        info[field] = value.clone();
    }
    info
}

pub(super) fn framework() -> LaunchingFramework<'static> {
    LaunchingFramework {
        id: "f",
        info: Box::leak(Box::default()),
        namespace: "default",
        refused: const { &BTreeMap::new() },
        dropped: const { &BTreeSet::new() },
    }
}

pub(super) fn command() -> Value {
    json!({"command": {"value": "true"}})
}

pub(super) fn names(plan: &AcceptPlan) -> Vec<&str> {
    let meta = plan.tasks.iter().filter_map(|task| task.metadata.as_ref());
    meta.filter_map(|meta| meta.name.as_deref()).collect()
}

fn launch(infos: &[Value]) -> AcceptPlan {
    let operations = [json!({"type": "LAUNCH", "launch": {"task_infos": infos}}).into()];
    let hosts = BTreeMap::from([(
        "E".to_owned(),
        ResolvedExecutor::New {
            name: "f.e".to_owned(),
        },
    )]);
    plan(framework(), &[offer()], &operations, &hosts, 0.0)
}

#[test]
fn tasks_that_do_not_fit_are_rejected_and_the_rest_launched() {
    let plan = launch(&[
        info("1", 0.6, &command()),
        info("2", 0.6, &command()),
        info("3", 0.4, &command()),
    ]);
    assert_eq!(names(&plan), ["f.1", "f.3"]);
    let status = &plan.rejections[0]["update"]["status"];
    assert_eq!(
        (&status["task_id"]["value"], &status["state"]),
        (&json!("2"), &json!("TASK_ERROR"))
    );
    let twice = launch(&[info("1", 0.1, &command()), info("1", 0.1, &command())]);
    assert_eq!((twice.tasks.len(), twice.rejections.len()), (1, 1));
}

#[test]
fn an_executor_is_started_once_before_its_tasks() {
    let executor = json!({"executor": {
        "executor_id": {"value": "E"}, "command": {"value": "./e"},
        "resources": [{"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.5}}],
    }});
    let plan = launch(&[
        info("1", 0.2, &executor),
        info("2", 0.2, &executor),
        info("3", 0.2, &executor),
    ]);
    assert_eq!(names(&plan), ["f.e", "f.1", "f.2"]);
    assert_eq!(plan.rejections.len(), 1);
    let info = plan.tasks[0]
        .spec
        .clone()
        .unwrap()
        .mesos
        .unwrap()
        .executor
        .unwrap();
    assert_eq!(info["framework_id"]["value"], "f");
    assert_eq!(info["type"], "CUSTOM");
}

#[test]
fn resources_reserved_for_another_role_are_rejected() {
    let role = |role: &str| {
        let cpus =
            json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}, "role": role});
        json!({"command": {"value": "true"}, "resources": [cpus]})
    };
    let plan = launch(&[info("1", 0.1, &role("*")), info("2", 0.1, &role("another"))]);
    assert_eq!((names(&plan), plan.rejections.len()), (vec!["f.1"], 1));
}

#[test]
fn unsupported_operations_report_an_error() {
    let operation = json!({"type": "CREATE_DISK", "id": {"value": "op1"}, "create_disk": {}});
    let plan = plan(
        framework(),
        &[offer()],
        &[operation.into()],
        &BTreeMap::new(),
        0.0,
    );
    assert_eq!(
        plan.rejections[0]["update_operation_status"]["status"]["state"],
        "OPERATION_ERROR"
    );
}

#[test]
fn operations_apply_in_order_and_a_rejected_write_drops_what_depends_on_it() {
    let cpus = json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.5}, "role": "db", "reservation": {}});
    let reserve =
        json!({"type": "RESERVE", "id": {"value": "op"}, "reserve": {"resources": [cpus]}});
    let task = info(
        "1",
        0.5,
        &json!({"command": {"value": "true"}, "resources": [cpus]}),
    );
    let launch = json!({"type": "LAUNCH", "launch": {"task_infos": [task]}});
    let offers = [OfferSpec {
        pool: "db".to_owned(),
        ..offer()
    }];
    let run = |operations: [&Value; 2], refused: &BTreeMap<String, String>| {
        let framework = LaunchingFramework {
            refused,
            ..framework()
        };
        let plan = plan(
            framework,
            &offers,
            &operations.map(|one| one.clone().into()),
            &BTreeMap::new(),
            0.0,
        );
        (plan.tasks.len(), plan.finished.len(), plan.rejections.len())
    };
    assert_eq!(run([&reserve, &launch], &BTreeMap::new()), (1, 1, 0));
    assert_eq!(run([&launch, &reserve], &BTreeMap::new()), (0, 1, 1));
    let refused = BTreeMap::from([("mesos-a1-db-2".to_owned(), "forbidden".to_owned())]);
    assert_eq!(run([&reserve, &launch], &refused), (0, 0, 2));
}

#[test]
fn a_task_that_may_start_later_is_lost_and_the_others_start() {
    let task = |id| info(id, 0.1, &json!({"command": {"value": "true"}}));
    let launch =
        json!({"type": "LAUNCH", "launch": {"task_infos": [task("1"), task("2"), task("3")]}});
    let [dropped, invalid] = ["1", "2"].map(|id| names::task(framework().id, id));
    let framework = LaunchingFramework {
        refused: &BTreeMap::from([dropped.clone(), invalid].map(|name| (name, String::new()))),
        dropped: &BTreeSet::from([dropped]),
        ..framework()
    };
    let plan = plan(
        framework,
        &[offer()],
        &[launch.into()],
        &BTreeMap::new(),
        0.0,
    );
    let states = plan
        .rejections
        .iter()
        .map(|it| &it["update"]["status"]["state"]);
    // Only a partition-aware framework gets TASK_DROPPED.
    assert_eq!(Vec::from_iter(states), ["TASK_LOST", "TASK_ERROR"]);
    assert_eq!(plan.tasks.len(), 1);
}
