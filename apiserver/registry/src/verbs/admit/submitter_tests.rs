//! Whose account a task gets in a namespace of colleagues.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::fixture::{AdmissionFixture, object};
use super::guard_tests::{assert_rejected, task};
use crate::authorize::Authorizer;

fn namespace(run_as: Option<&str>) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": "n", "annotations": {"stoa.dev/run-as": run_as}}})
}

fn lab() -> AdmissionFixture {
    let mut lab = AdmissionFixture::new();
    lab.enforce_baseline("");
    assert_rejected(lab.patch("", &namespace(Some("root"))), "must be submitter");
    lab.patch("", &namespace(Some("submitter"))).unwrap();
    lab.user = User::new("eva", "users");
    lab.authorizer = Authorizer::with_roles(Arc::default());
    lab
}

fn group(member: &Value) -> Value {
    object(
        "TaskGroup",
        json!({"framework": "f", "tasks": [{"name": "a", "spec": member["spec"]}]}),
    )
}

fn process_pod() -> Value {
    object(
        "Pod",
        json!({"runtimeClassName": "process", "containers": [{"name": "c", "command": ["id"]}]}),
    )
}

fn only_spec(lab: &AdmissionFixture) -> stoa_manifests::kinds::TaskSpec {
    let [task] = &lab.list("Task")[..] else {
        panic!("there is not one task")
    };
    serde_json::from_value(task["spec"].clone()).unwrap()
}

#[test]
fn a_task_keeps_its_creator_in_any_namespace() {
    let command = task("t", &json!({}));
    for submitted in [group(&command), process_pod(), command] {
        let mut fixture = AdmissionFixture::new();
        fixture.user = User::new("eva", "users");
        fixture.create_with_members(&submitted).unwrap();
        let name = fixture.list("Task")[0]["metadata"]["name"].clone();

        fixture.user = User::controllers();
        let status = json!({"createdBy": "ann"});
        let forged = json!({"kind": "Task", "metadata": {"name": name}, "status": status});
        fixture.patch("status", &forged).unwrap();
        assert_eq!(fixture.list("Task")[0]["status"]["createdBy"], "eva");
    }
}

#[test]
fn only_a_command_of_an_account_gets_it_and_the_hosts_network() {
    let command = task("t", &json!({}));
    for (user, submitted, account) in [
        ("eva", command.clone(), Some("eva")),
        ("eva", group(&command), Some("eva")),
        ("eva", process_pod(), Some("eva")),
        ("eva", task("t", &json!({"image": "app"})), None),
        ("admin", command.clone(), None),
        ("system:serviceaccount:n:ci", command, None),
    ] {
        let mut lab = lab();
        lab.user = User::new(user, "users");
        lab.create_with_members(&submitted).unwrap();
        let spec = only_spec(&lab);
        assert_eq!(spec.host_account(), account, "{submitted}");
        assert_eq!(
            stoa_manifests::ports::uses_host_network(&spec),
            account.is_some(),
            "{submitted}"
        );
    }
}

#[test]
fn nobody_names_another_account() {
    let mut lab = lab();
    let named = task("t", &json!({"submitter": "bob"}));
    assert_rejected(lab.create(&named), "leave it out");
    assert_rejected(lab.create(&group(&named)), "leave it out");
    assert_rejected(lab.patch("", &namespace(None)), "may not");
    lab.create(&task("t", &json!({}))).unwrap();
    assert_rejected(lab.patch("", &named), "leave it out");

    let mut elsewhere = AdmissionFixture::new();
    assert_rejected(
        elsewhere.create(&task("t", &json!({"submitter": "ann"}))),
        "leave it out",
    );
}

#[test]
fn whoever_changes_or_restarts_a_task_has_submitted_it() {
    for (changes, account) in [
        (
            vec![
                json!({"priority": 1}),
                json!({"killed": true}),
                json!({"submitter": null}),
            ],
            "eva",
        ),
        (vec![json!({"command": ["ls"]})], "bob"),
        (vec![json!({"env": {"A": "b"}, "submitter": "eva"})], "bob"),
        (vec![json!({"restartPolicy": "Always"})], "bob"),
        (
            vec![json!({"killed": true}), json!({"killed": false})],
            "bob",
        ),
    ] {
        let mut lab = lab();
        lab.create(&task("t", &json!({}))).unwrap();
        lab.user = User::new("bob", "users");
        let mut warnings = Vec::new();
        for spec in &changes {
            warnings = lab
                .patch(
                    "",
                    &json!({"kind": "Task", "metadata": {"name": "t"}, "spec": spec}),
                )
                .unwrap();
        }
        assert_eq!(
            warnings.concat().contains("now the submitter"),
            account == "bob"
        );
        assert_eq!(only_spec(&lab).host_account(), Some(account), "{changes:?}");
    }
}

#[test]
fn a_colleague_adds_no_container_to_a_pod() {
    let mut lab = lab();
    lab.create(&process_pod()).unwrap();
    let debug = object(
        "Pod",
        json!({"ephemeralContainers": [{"name": "d", "image": "none", "command": ["sh"]}]}),
    );
    lab.user = User::new("bob", "users");
    assert_rejected(lab.patch("ephemeralcontainers", &debug), "only that user");
    lab.user = User::new("eva", "users");
    lab.patch("ephemeralcontainers", &debug).unwrap();
}

fn evas_submission() -> Value {
    json!({"variables": {"user": "eva", "id": "1f", "data": "AA=="}})
}

#[test]
fn nobody_submits_work_with_another_users_variables() {
    let command = task("t", &json!({"submission": evas_submission()}));
    let mut pod = process_pod();
    pod["metadata"]["annotations"] = json!({"stoa.dev/submission": evas_submission().to_string()});
    let mut template =
        json!({"metadata": {"annotations": pod["metadata"]["annotations"]}, "spec": pod["spec"]});
    template["spec"]["restartPolicy"] = json!("Never");
    let job = object("Job", json!({"template": template}));
    for work in [group(&command), command, pod, job] {
        let mut lab = lab();
        lab.user = User::new("bob", "users");
        assert_rejected(lab.create(&work), "variables of eva");
        lab.user = User::new("eva", "users");
        lab.create_with_members(&work).unwrap();
    }
}

#[test]
fn another_user_runs_a_task_again_only_without_its_variables() {
    for (spec, is_allowed) in [
        (
            json!({"priority": 3, "maxRunTime": "1h", "killed": true}),
            true,
        ),
        (json!({"command": ["env"]}), false),
        (json!({"env": {"STOA_RERUN": "now"}}), false),
        (json!({"submission": {"script": {"text": "env"}}}), false),
        (json!({"command": ["env"], "submission": null}), true),
    ] {
        let mut lab = lab();
        lab.create(&task("t", &json!({"submission": evas_submission()})))
            .unwrap();
        lab.user = User::new("bob", "users");
        let patched = lab.patch(
            "",
            &json!({"kind": "Task", "metadata": {"name": "t"}, "spec": spec}),
        );
        if is_allowed {
            patched.unwrap();
        } else {
            assert_rejected(patched, "variables of eva");
        }
    }
}
