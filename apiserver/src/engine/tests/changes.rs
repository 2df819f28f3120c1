//! How the server handles spec updates, for each row of `lifecycle::CHANGES`.

use serde_json::{Value, json};
use stoa_manifests::kinds::{TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{self, CHANGES, Effect};

use super::rig::{EngineFixture, task};

/// Returns an object and a change to this field of its spec.
fn example(kind: &str, field: &str) -> (&'static str, Value, Value) {
    let resources = json!({"cpus": "1"});
    let member = json!({"name": "m", "spec": {"command": ["true"]}});
    let of_task = |change| ("tasks", task("x")["spec"].clone(), change);
    let reservation = json!({"pool": "p", "resources": resources});
    let of_reservation = |change| ("reservations", reservation, change);
    let (plural, spec, change) = match (kind, field) {
        ("Task", "framework") => of_task(json!({"framework": "g"})),
        ("Task", "agent") => of_task(json!({"agent": "a9"})),
        ("Task", "reservation") => of_task(json!({"reservation": "default/r"})),
        ("Task", "namespaceUid") => of_task(json!({"namespaceUid": 2000})),
        ("Task", "namespaceIdentity") => {
            let identity = json!({"uid": "u", "creationTimestamp": "2026-01-01T00:00:00Z"});
            of_task(json!({"namespaceIdentity": identity}))
        }
        ("Task", "group") => (
            "tasks",
            json!({"framework": "f", "command": ["true"], "group": "g"}),
            json!({"group": "h"}),
        ),
        ("TaskGroup", "framework") => (
            "taskgroups",
            json!({"framework": "f", "tasks": [member]}),
            json!({"framework": "g"}),
        ),
        ("TaskGroup", "topology") => (
            "taskgroups",
            json!({"framework": "f", "tasks": [member]}),
            json!({"topology": {"required": "rack"}}),
        ),
        ("Framework", "pool") => ("frameworks", json!({"pool": "p"}), json!({"pool": "q"})),
        ("Reservation", "framework") => of_reservation(json!({"framework": "f"})),
        ("Reservation", "pool") => of_reservation(json!({"pool": "q"})),
        ("Task", "pool") => of_task(json!({"pool": "other"})),
        ("Task", "executor") => (
            "tasks",
            json!({"framework": "f", "executor": "e"}),
            json!({"executor": "other"}),
        ),
        ("Task", "mesos") => (
            "tasks",
            json!({"framework": "f", "command": ["true"], "mesos": {"task": {"name": "t"}}}),
            json!({"mesos": {"task": {"name": "other"}}}),
        ),
        ("Task", "pod") => of_task(json!({"pod": {"uid": "u"}})),
        ("Task", "pilot") => of_task(json!({"pilot": {"job": "j", "jobUid": "u"}})),
        ("Agent", "group") => ("agents", json!({}), json!({"group": {"name": "g"}})),
        ("AgentGroup", "borrowed") => (
            "agentgroups",
            json!({"max": 1, "template": {"resources": {"cpus": "1", "mem": "1Gi"}}}),
            json!({"borrowed": true}),
        ),
        ("Offer", "") => (
            "offers",
            json!({"framework": "f", "pool": "p", "agent": "a1", "resources": resources}),
            json!({"resources": {"cpus": "9"}}),
        ),
        ("Revocation", "") => (
            "revocations",
            json!({"serial": "01ab"}),
            json!({"reason": "lost"}),
        ),
        ("Reservation", "startsAt") => of_reservation(json!({"startsAt": "2100-01-01T00:00:00Z"})),
        ("Reservation", "mesos") => (
            "reservations",
            json!({"pool": "p", "resources": resources, "mesos": [{"role": "p"}]}),
            json!({"mesos": [{"role": "q"}]}),
        ),
        ("Volume", field) => (
            "volumes",
            json!({"agent": "a", "pool": "p", "size": "1Gi", "mesos": {"a": 1}}),
            volume_change(field),
        ),
        other => panic!("{other:?} has no example: the table says that its change is refused"),
    };
    (plural, spec, change)
}

#[tokio::test]
async fn forbidden_changes_are_rejected_with_advice() {
    let fixture = EngineFixture::start().await;
    let refused = CHANGES.iter().filter(|c| c.waiting == Effect::Rejected);
    for (n, row) in refused.enumerate() {
        let (plural, spec, change) = example(row.kind, row.field);
        let name = format!("x{n}");
        let object = json!({"apiVersion": "stoa.dev/v1", "kind": row.kind,
                            "metadata": {"name": name}, "spec": spec});
        fixture.create(plural, object).await.unwrap();
        let patch = json!({"spec": change});
        let failure = fixture.merge(plural, &name, "", patch).await.unwrap_err();
        let (code, text) = (failure.code(), failure.message());
        assert_eq!(code, 422, "{} {}: {text}", row.kind, row.field);
        assert!(
            [": tasks are bound by", ": a task belongs", "; "]
                .iter()
                .any(|hint| text.contains(hint)),
            "{} {} says nothing of what to do instead: {text}",
            row.kind,
            row.field
        );
    }
}

/// Two agents, and task x with 1 CPU on the first.
async fn cluster() -> EngineFixture {
    let fixture = EngineFixture::start().await;
    for (name, cpus, mem, rack) in [("a1", "2", "8Gi", "r1"), ("a2", "4", "1Gi", "r2")] {
        let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": name},
                           "spec": {"attributes": {"rack": rack}}});
        fixture.create("agents", agent).await.unwrap();
        let status =
            json!({"status": {"phase": "Ready", "allocatable": {"cpus": cpus, "mem": mem}}});
        fixture
            .merge("agents", name, "status", status)
            .await
            .unwrap();
    }
    for (kind, plural, name, spec) in [
        (
            "ResourcePool",
            "resourcepools",
            "p",
            json!({"quota": {"limits": {"cpus": "3"}}}),
        ),
        ("ResourcePool", "resourcepools", "p.q", json!({})),
        ("Framework", "frameworks", "f", json!({"pool": "p.q"})),
        (
            "Offer",
            "offers",
            "o",
            json!({"framework": "f", "pool": "p.q", "agent": "a1", "resources": {"cpus": "2"}}),
        ),
    ] {
        let object = json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": name},
                            "spec": spec});
        fixture.create(plural, object).await.unwrap();
    }
    let mut object = task("x");
    object["spec"]["resources"] = json!({"cpu": "1"});
    fixture.create("tasks", object).await.unwrap();
    let accepted = fixture.respond_to_offer("o", "accept", json!({"tasks": [{"name": "x"}]}));
    accepted.await.unwrap();
    fixture
}

fn rack(name: &str) -> Value {
    json!([{"attribute": "rack", "operator": "In", "values": [name]}])
}

#[tokio::test]
async fn a_running_task_cannot_be_made_unschedulable() {
    let fixture = cluster().await;
    for (change, said) in [
        (
            json!({"resources": {"cpu": "50"}}),
            r#"spec.resources.cpu: Invalid value: "50": the largest agent has 4 cpus: request less"#,
        ),
        (
            json!({"constraints": rack("r9")}),
            "no agent meets these constraints",
        ),
        (
            json!({"constraints": rack("r1"), "resources": {"cpu": "3"}}),
            "the largest agent has 2 cpus",
        ),
        (
            json!({"resources": {"cpu": "3", "mem": "2Gi"}}),
            "no single agent has all of these resources",
        ),
        (
            json!({"resources": {"cpu": "3500m"}}),
            "pool p is limited to 3 cpus",
        ),
    ] {
        let patch = json!({"spec": change});
        let failure = fixture.merge("tasks", "x", "", patch).await.unwrap_err();
        assert_eq!(failure.code(), 422, "{change}");
        assert!(failure.message().contains(said), "{change}: {failure}");
    }
    let fits = json!({"spec": {"resources": {"cpu": "3"}}});
    fixture.merge("tasks", "x", "", fits).await.unwrap();
    // A pending task may request anything: its status says why it is pending.
    fixture.create("tasks", task("y")).await.unwrap();
    let large = json!({"spec": {"resources": {"cpus": "50"}}});
    fixture.merge("tasks", "y", "", large).await.unwrap();
}

#[tokio::test]
async fn a_running_group_member_cannot_be_made_unschedulable() {
    let fixture = cluster().await;
    let spec = |cpus: &str| {
        let member = json!({"command": ["true"], "resources": {"cpus": cpus}});
        json!({"framework": "f", "tasks": [{"name": "m", "spec": member}]})
    };
    let group = json!({"apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                       "spec": spec("1")});
    fixture.create("taskgroups", group).await.unwrap();
    let large = json!({"spec": spec("50")});
    fixture
        .merge("taskgroups", "g", "", large.clone())
        .await
        .unwrap();
    fixture
        .merge("taskgroups", "g", "", json!({"spec": spec("1")}))
        .await
        .unwrap();
    let runs = json!({"status": {"phase": "Running", "running": 1}});
    fixture
        .merge("taskgroups", "g", "status", runs)
        .await
        .unwrap();
    let failure = fixture
        .merge("taskgroups", "g", "", large)
        .await
        .unwrap_err();
    let place = "spec.tasks[0].spec.resources.cpus: Invalid value";
    assert!(failure.message().contains(place), "{failure}");
}

/// Returns the task after applying the changes in order.
async fn changed(fixture: &EngineFixture, changes: &[(&str, Value)]) -> (TaskSpec, TaskStatus) {
    let mut task = Value::Null;
    for (subresource, patch) in changes {
        task = fixture
            .merge("tasks", "x", subresource, patch.clone())
            .await
            .unwrap();
    }
    let read = |part: &Value| part.clone();
    let spec = serde_json::from_value(read(&task["spec"])).unwrap();
    (spec, serde_json::from_value(read(&task["status"])).unwrap())
}

#[tokio::test]
async fn a_change_that_needs_a_restart_shows_in_the_status() {
    let state = |state: &str| ("status", json!({"status": {"state": state}}));
    let spec = |change: Value| ("", json!({"spec": change}));
    let killed = |killed: bool| spec(json!({"killed": killed}));
    let evicted = || {
        (
            "status",
            json!({"status": {"eviction": {"reason": "Drained", "attempt": 0}}}),
        )
    };
    let table = [
        (
            "a label",
            vec![("", json!({"metadata": {"labels": {"a": "b"}}}))],
            false,
        ),
        ("a priority", vec![spec(json!({"priority": 3}))], false),
        (
            "the environment",
            vec![spec(json!({"env": {"A": "b"}}))],
            true,
        ),
        (
            "its agent will do",
            vec![spec(json!({"constraints": rack("r1")}))],
            false,
        ),
        (
            "another agent",
            vec![spec(json!({"constraints": rack("r2")}))],
            true,
        ),
        ("a kill", vec![killed(true)], false),
        ("a kill taken back", vec![killed(true), killed(false)], true),
        (
            "a kill taken back after the end",
            vec![killed(true), state("Killed"), killed(false)],
            true,
        ),
        (
            "a kill taken back of what had finished",
            vec![state("Finished"), killed(true), killed(false)],
            false,
        ),
        (
            "a revoked kill after which the command exited with code 0",
            vec![
                killed(true),
                (
                    "status",
                    json!({"status": {"state": "Finished", "reason": "KillRequested"}}),
                ),
                killed(false),
            ],
            true,
        ),
        (
            "an eviction",
            vec![
                evicted(),
                state("Killed"),
                spec(json!({"restartPolicy": "Always"})),
            ],
            false,
        ),
        (
            "a change of what is being evicted",
            vec![evicted(), spec(json!({"command": ["b"]})), state("Killed")],
            true,
        ),
        (
            "a change of what was evicted",
            vec![evicted(), state("Killed"), spec(json!({"command": ["b"]}))],
            true,
        ),
        (
            "other constraints after the end",
            vec![state("Failed"), spec(json!({"constraints": rack("r2")}))],
            false,
        ),
    ];
    for (what, changes, outdated) in table {
        let fixture = cluster().await;
        let (spec, status) = changed(&fixture, &changes).await;
        assert_eq!(lifecycle::is_outdated(&spec, &status), outdated, "{what}");
        let charged = status.process.unwrap().resources.exact().unwrap();
        assert_eq!(charged.to_string(), "cpus 1", "{what}");
    }
}

#[tokio::test]
async fn an_eviction_reaches_an_agent_that_lacks_the_ability() {
    let fixture = cluster().await;
    let eviction = json!({"status": {"eviction": {"reason": "Drained", "attempt": 0}}});
    let (_, status) = changed(&fixture, &[("status", eviction)]).await;
    assert!(lifecycle::migrations::has_stop_digest(&status));
}

#[tokio::test]
async fn a_run_without_a_recorded_process_spec_is_replaced_too() {
    let fixture = cluster().await;
    let forget = (
        "status",
        json!({"status": {"state": "Running", "process": null}}),
    );
    let label = ("", json!({"metadata": {"labels": {"a": "b"}}}));
    let (_, status) = changed(&fixture, &[forget, label]).await;
    assert_eq!(status.process, None);
    let more = ("", json!({"spec": {"resources": {"cpu": "2"}}}));
    let (spec, status) = changed(&fixture, &[more]).await;
    assert!(lifecycle::is_outdated(&spec, &status));
    let charged = status.process.unwrap().resources.exact().unwrap();
    assert_eq!(charged.to_string(), "cpus 1");
}

#[tokio::test]
async fn a_task_killed_before_it_ran_runs_once_the_kill_is_undone() {
    let fixture = EngineFixture::start().await;
    fixture.create("tasks", task("x")).await.unwrap();
    let end = ("status", json!({"status": {"state": "Killed"}}));
    let killed = |killed: bool| ("", json!({"spec": {"killed": killed}}));
    let (spec, status) = changed(&fixture, &[killed(true), end, killed(false)]).await;
    assert!(lifecycle::should_retry(&spec, &status, 0).is_some());
}

#[tokio::test]
async fn every_kind_of_write_updates_the_conditions_that_helm_waits_on() {
    let fixture = cluster().await;
    let progress = |object: Value| {
        let conditions = object["status"]["conditions"].as_array().unwrap().iter();
        let kinds = [lifecycle::RECONCILING, lifecycle::STALLED];
        let mut found = conditions.filter(|one| kinds.iter().any(|kind| one["type"] == *kind));
        let pair = found.next().map(|one| json!([one["type"], one["reason"]]));
        assert_eq!(found.next(), None);
        pair.unwrap_or_default()
    };
    let pending = json!(["Reconciling", "Pending"]);
    let created = fixture.create("tasks", task("y")).await.unwrap();
    assert_eq!(progress(created), pending);
    let members = json!([{"name": "m", "spec": {"command": ["true"]}}]);
    let group = json!({"apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                       "spec": {"framework": "f", "tasks": members}});
    let created = fixture.create("taskgroups", group).await.unwrap();
    assert_eq!(progress(created), pending);
    let bound = fixture.get("tasks", "x").await.unwrap();
    assert_eq!(progress(bound), json!(["Reconciling", "Staging"]));
    let status = |state: &str| ("status", json!({"status": {"state": state}}));
    for ((subresource, patch), expected) in [
        (status("Running"), Value::Null),
        (status("Failed"), json!(["Stalled", "Failed"])),
        (
            ("", json!({"spec": {"command": ["corrected"]}})),
            json!(["Reconciling", "Restarting"]),
        ),
    ] {
        let written = fixture.merge("tasks", "x", subresource, patch).await;
        assert_eq!(progress(written.unwrap()), expected);
    }
}

fn volume_change(field: &str) -> Value {
    match field {
        "shared" => json!({"shared": true}),
        "mesos" => json!({"mesos": {"a": 2}}),
        "csi" => json!({"csi": {"driver": "d"}}),
        _ => json!({field: "other"}),
    }
}
