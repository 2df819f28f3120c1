//! What an array may have, and what its pilots get.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::TaskSpec;
use stoa_objects::user::User;

use super::fixture::{AdmissionFixture, object};
use super::guard_tests::{assert_rejected, task};
use crate::authorize::Authorizer;
use crate::plugins::pilot::has_admitted_submission;

fn cluster() -> AdmissionFixture {
    let mut fixture = AdmissionFixture::new();
    fixture.finish_upgrade();
    fixture
}

fn become_tenant(fixture: &mut AdmissionFixture, name: &str) {
    fixture.user = User::new(name, "users");
    fixture.authorizer = Authorizer::with_roles(Arc::default());
}

/// Returns an array as `stoa run` writes it, with `more` merged into its spec.
fn array(more: &Value) -> Value {
    let label = |key: &str| json!({"fieldRef": {"fieldPath": format!("metadata.labels['batch.kubernetes.io/{key}']")}});
    let container = json!({
        "name": "main", "image": "none", "command": ["job.sh"],
        "env": [
            {"name": "SLURM_ARRAY_TASK_ID", "valueFrom": label("job-completion-index")},
            {"name": "STOA_ARRAY_UID", "valueFrom": label("controller-uid")},
        ],
        "resources": {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
    });
    let pod = json!({
        "restartPolicy": "Never", "runtimeClassName": "process", "activeDeadlineSeconds": 60,
        "automountServiceAccountToken": false, "containers": [container],
    });
    let submission = json!({"script": {"text": "env"}}).to_string();
    let mut spec = json!({
        "managedBy": "stoa.dev/array", "completionMode": "Indexed", "completions": 1_000_001,
        "parallelism": 100_000, "backoffLimitPerIndex": 0,
        "template": {"metadata": {"annotations": {"stoa.dev/submission": submission}}, "spec": pod},
    });
    json_patch::merge(&mut spec, more);
    object("Job", spec)
}

fn with_pod(fields: &Value) -> Value {
    array(&json!({"template": {"spec": fields}}))
}

/// Creates the pilot `x` as the controller does, and returns it.
fn create_pilot(fixture: &mut AdmissionFixture) -> Value {
    let uid = fixture.list("Job")[0]["metadata"]["uid"].clone();
    let pilot = object("Task", json!({"pilot": {"job": "x", "jobUid": uid}}));
    let user = std::mem::replace(&mut fixture.user, User::controllers());
    fixture.create(&pilot).unwrap();
    fixture.user = user;
    fixture.list("Task").remove(0)
}

fn spec_of(task: &Value) -> TaskSpec {
    serde_json::from_value(task["spec"].clone()).unwrap()
}

#[test]
fn a_pilot_gets_its_jobs_template_without_the_script() {
    let mut fixture = cluster();
    fixture.create(&array(&json!({}))).unwrap();
    let pilot = create_pilot(&mut fixture);

    let spec = spec_of(&pilot);
    assert_eq!(spec.pod, None);
    assert_eq!(spec.framework, "pods.default");
    assert_eq!(spec.max_run_time, Some(Span::from_secs(60)));
    assert_eq!(spec.grace_period(), Span::from_secs(30));
    assert_eq!(spec.script().unwrap().text, "");
    let replace_after = spec.unreachable.unwrap().replace_after;
    assert_eq!(replace_after, Some(Span::from_secs(300)));
    assert_eq!(spec.limits.exact().unwrap().to_string(), "mem 1Gi");
    assert!(pilot["metadata"]["annotations"]["stoa.dev/submission"].is_null());

    let env = &pilot["spec"]["containers"][0]["env"];
    assert_eq!(env[0]["value"], "$(JOB_COMPLETION_INDEX)");
    assert_eq!(env[1]["value"], pilot["spec"]["pilot"]["jobUid"]);
}

#[test]
fn a_pilot_gets_no_script_that_was_written_after_its_admission() {
    let mut fixture = cluster();
    fixture.create(&array(&json!({}))).unwrap();
    let pilot = create_pilot(&mut fixture);
    let annotations = serde_json::from_value(pilot["metadata"]["annotations"].clone()).unwrap();
    let is_served = |job: &Value| {
        has_admitted_submission(&serde_json::from_value(job.clone()).unwrap(), &annotations)
    };

    let mut job = fixture.list("Job").remove(0);
    assert!(is_served(&job));
    job["spec"]["template"]["metadata"]["annotations"]["stoa.dev/submission"] =
        json!({"script": {"text": "id"}}).to_string().into();
    assert!(!is_served(&job));

    let metadata = json!({"name": "x", "annotations": {"stoa.dev/submission-digest": "0"}});
    let patch = json!({"kind": "Task", "metadata": metadata});
    assert_rejected(fixture.patch("", &patch), "can only be killed");
}

#[test]
fn a_pilot_is_confined_as_its_jobs_author() {
    let mut fixture = cluster();
    fixture.enforce_baseline("");
    become_tenant(&mut fixture, "eva");
    fixture.create(&array(&json!({}))).unwrap();

    let spec = spec_of(&create_pilot(&mut fixture));
    assert_eq!(spec.namespace_user, Some(true));
    assert_eq!(spec.network.unwrap().mode, "Bridge");
}

#[test]
fn the_controllers_patches_keep_the_submitter() {
    let mut fixture = cluster();
    fixture.enforce_baseline("");
    let metadata = json!({"name": "n", "annotations": {"stoa.dev/run-as": "submitter"}});
    let namespace = json!({"kind": "Namespace", "metadata": metadata});
    fixture.patch("", &namespace).unwrap();
    become_tenant(&mut fixture, "eva");
    fixture.create(&array(&json!({}))).unwrap();
    let before = spec_of(&create_pilot(&mut fixture));
    assert_eq!(before.submitter.as_deref(), Some("eva"));

    fixture.user = User::controllers();
    let ranges = json!({"lastSerial": 1, "ranges": [{"serial": 1, "indexes": "0-9"}]});
    let patch = object("Task", json!({"pilot": ranges}));
    fixture.patch("", &patch).unwrap();

    let mut after = spec_of(&fixture.list("Task")[0]);
    assert_ne!(after.pilot, before.pilot);
    after.pilot.clone_from(&before.pilot);
    assert_eq!(after, before);
}

#[test]
fn a_user_can_only_kill_a_pilot() {
    let mut fixture = cluster();
    fixture.create(&array(&json!({}))).unwrap();
    create_pilot(&mut fixture);

    let forged = task("t", &json!({"pilot": {"job": "x", "jobUid": "u"}}));
    assert_rejected(fixture.create(&forged), "only the server sets it");
    let entry = json!({"name": "a", "spec": forged["spec"]});
    let group = object("TaskGroup", json!({"framework": "f", "tasks": [entry]}));
    assert_rejected(fixture.create(&group), "only the server sets it");

    let killed = object("Task", json!({"killed": true}));
    fixture.patch("", &killed).unwrap();
    for change in [
        json!({"killed": false}),
        json!({"pilot": null}),
        json!({"pilot": {"isEnding": true}}),
        json!({"maxRunTime": "9h"}),
    ] {
        let patch = object("Task", change);
        assert_rejected(fixture.patch("", &patch), "can only be killed");
    }
}

#[test]
fn what_a_pilot_cannot_do_is_rejected() {
    let container = |more: Value| {
        let mut own = json!({"name": "main", "command": ["id"]});
        json_patch::merge(&mut own, &more);
        with_pod(&json!({"containers": [own]}))
    };
    let name = json!({"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    for (job, path) in [
        (
            array(&json!({"completions": 1_000_002})),
            "spec.completions",
        ),
        (
            array(&json!({"backoffLimitPerIndex": null})),
            "spec.backoffLimitPerIndex",
        ),
        (
            array(&json!({"successPolicy": {"rules": [{"succeededCount": 1}]}})),
            "spec.successPolicy",
        ),
        (
            with_pod(&json!({"restartPolicy": "OnFailure"})),
            "spec.template.spec.restartPolicy",
        ),
        (
            with_pod(&json!({"schedulingGates": [{"name": "a"}]})),
            "spec.template.spec.schedulingGates",
        ),
        (container(json!({"tty": true})), "containers[0].tty"),
        (container(json!({"env": [name]})), "env[0].valueFrom"),
    ] {
        assert_rejected(cluster().create(&job), path);
    }
}

#[test]
fn an_array_that_could_never_start_is_rejected_at_once() {
    let mut fixture = cluster();
    let pool = object("ResourcePool", json!({"runTime": {"max": "10s"}}));
    fixture.create(&pool).unwrap();
    let in_pool = json!({"template": {"metadata": {"annotations": {"stoa.dev/pool": "x"}}}});
    for (job, words) in [
        (array(&in_pool), "allows at most"),
        (
            with_pod(&json!({"priorityClassName": "p"})),
            "no PriorityClass",
        ),
        (
            with_pod(&json!({"schedulerName": "s"})),
            "external scheduler",
        ),
    ] {
        assert_rejected(fixture.create(&job), words);
    }

    fixture.enforce_baseline("");
    let on_host = with_pod(&json!({"hostNetwork": true}));
    assert_rejected(fixture.create(&on_host), "violates PodSecurity");
    assert!(fixture.list("Framework").is_empty());
}

#[test]
fn an_array_needs_upgraded_servers_and_a_namespace_with_tasks() {
    let job = array(&json!({}));
    assert_rejected(AdmissionFixture::new().create(&job), "being upgraded");

    let mut fixture = cluster();
    fixture.set_pods_only("", Some("true")).unwrap();
    assert_rejected(fixture.create(&job), "spec.managedBy: Forbidden");
}

#[test]
fn an_array_can_be_throttled_extended_and_rerun() {
    let mut fixture = cluster();
    fixture.create(&array(&json!({}))).unwrap();
    let longer = json!({"template": {"spec": {"activeDeadlineSeconds": 90}}});
    for change in [json!({"parallelism": 3}), longer] {
        fixture.patch("", &object("Job", change)).unwrap();
    }

    let status = json!({"conditions": [{"type": "Failed", "status": "True"}]});
    let failed = json!({"kind": "Job", "metadata": {"name": "x"}, "status": status});
    fixture.patch("status", &failed).unwrap();
    let metadata = json!({"name": "x", "annotations": {"stoa.dev/rerun": "1"}});
    let rerun = json!({"kind": "Job", "metadata": metadata});
    fixture.patch("", &rerun).unwrap();
    assert!(fixture.list("Job")[0]["status"]["conditions"][0].is_null());
}

/// Returns an array with the indexes 0 to 9.
fn step(name: &str, annotations: &Value) -> Value {
    let mut job = array(&json!({"completions": 10, "parallelism": 10}));
    job["metadata"] = json!({"name": name, "annotations": annotations});
    job
}

#[test]
fn an_array_follows_only_existing_arrays_that_have_its_indexes() {
    let mut fixture = cluster();
    let first = json!({"stoa.dev/indexes": "1-9", "stoa.dev/after-success": "c"});
    fixture.create(&step("a", &first)).unwrap();
    let child = |name: &str, parents: &str, indexes: &str| {
        let annotations = json!({
            "stoa.dev/after-each": parents, "stoa.dev/indexes": indexes, "stoa.dev/after-each-uids": "forged",
        });
        step(name, &annotations)
    };
    for (job, problem) in [
        (child("b", "b", "1"), "job/b does not exist"),
        (child("b", "task/a", "1"), "task/a is no array"),
        (child("b", "a,job/a", "1"), "named twice"),
        (child("b", "", "1"), "must name 1 to 16"),
        (child("b", "a", "0-9"), "job/a has no index 0"),
        (child("c", "a", "1"), "form a cycle"),
    ] {
        assert_rejected(fixture.create(&job), problem);
    }

    fixture.create(&child("b", "job/a", "2-3")).unwrap();
    fixture.patch("", &child("b", "job/a", "2-3")).unwrap();
    let jobs = fixture.list("Job");
    let recorded = &jobs[1]["metadata"]["annotations"]["stoa.dev/after-each-uids"];
    assert_eq!(*recorded, jobs[0]["metadata"]["uid"]);
    assert_rejected(fixture.patch("", &child("b", "x", "2-3")), "immutable");
}

#[test]
fn a_rerun_of_indexes_forgets_only_their_results() {
    let mut fixture = cluster();
    fixture
        .create(&step("x", &json!({"stoa.dev/cancel": "8,9"})))
        .unwrap();
    let conditions = json!([{"type": "Failed", "status": "True"}]);
    let status =
        json!({"completedIndexes": "0-6", "failedIndexes": "7-9", "conditions": conditions});
    let ended = json!({"kind": "Job", "metadata": {"name": "x"}, "status": status});
    fixture.patch("status", &ended).unwrap();
    let rerun = |request: &str, indexes: &str| {
        let annotations = json!({"stoa.dev/rerun": request, "stoa.dev/rerun-indexes": indexes});
        json!({"kind": "Job", "metadata": {"name": "x", "annotations": annotations}})
    };
    for invalid in ["", "x", "10"] {
        assert_rejected(
            fixture.patch("", &rerun("1", invalid)),
            "indexes of the array",
        );
    }

    fixture.patch("", &rerun("1", "0")).unwrap();
    assert_rejected(fixture.patch("", &rerun("1", "1")), "needs a new value");
    fixture.patch("", &rerun("2", "8")).unwrap();
    let job = fixture.list("Job").remove(0);
    assert_eq!(job["status"]["completedIndexes"], "1-6");
    assert_eq!(job["status"]["failedIndexes"], "7,9");
    assert!(job["status"]["conditions"][0].is_null());
    assert_eq!(job["metadata"]["annotations"]["stoa.dev/cancel"], "9");
    assert_eq!(
        job["metadata"]["annotations"]["stoa.dev/rerun-indexes"],
        "0,8"
    );
}
