//! What the controllers create for a workload is admitted as its author's.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::user::{MASTERS, User};
use stoa_registry::authorize::policy;

use super::rig::EngineFixture;
use super::webhooks::{TestWebhookServer, rules};
use super::workloads::workload;
use crate::engine::ApiEngine;

fn admin() -> User {
    User::new("admin", MASTERS)
}

/// Jane may write every workload, and has no host permission.
fn jane() -> User {
    User::new("jane", "people")
}

async fn fixture() -> EngineFixture {
    let mut fixture = EngineFixture::start().await;
    let rules = json!([{"apiGroups": ["", "apps", "batch"], "resources": ["*"], "verbs": ["*"]}]);
    let role = json!({"metadata": {"name": "all"}, "rules": rules});
    fixture.create("roles", role).await.unwrap();
    let binding = json!({
        "metadata": {"name": "jane"}, "roleRef": {"kind": "Role", "name": "all"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    fixture.create("rolebindings", binding).await.unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture
}

fn mounting() -> Value {
    json!({"template": {"spec": {"volumes": [{"name": "host", "hostPath": {"path": "/"}}]}}})
}

fn owned_by(owner: &Value, mut object: Value) -> Value {
    let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
    object["metadata"]["ownerReferences"] = json!([{
        "apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid, "controller": true,
    }]);
    object
}

fn pod_of(owner: &Value, name: &str) -> Value {
    let mut pod = owned_by(owner, owner["spec"]["template"].clone());
    pod["metadata"]["name"] = name.into();
    pod
}

impl EngineFixture {
    async fn create_as(
        &mut self,
        user: User,
        plural: &str,
        object: Value,
    ) -> Result<Value, StatusError> {
        self.user = user;
        self.create(plural, object).await
    }

    async fn is_confined(&self, pod: &str) -> bool {
        let task = self.get("tasks", pod).await.unwrap();
        task["spec"]["securityContext"]["seccompProfile"]["type"] == "RuntimeDefault"
    }
}

#[tokio::test]
async fn a_template_needs_the_permissions_of_its_pods() {
    let mut fixture = fixture().await;
    let refused = fixture
        .create_as(jane(), "deployments", workload("deployments", mounting()))
        .await;
    let expected = "spec.template.spec.volumes[0].hostPath needs hostpaths";
    assert!(refused.unwrap_err().message().contains(expected));
    fixture
        .create_as(admin(), "deployments", workload("deployments", mounting()))
        .await
        .unwrap();
    fixture.user = jane();
    let annotated = |key: &str| json!({"template": {"metadata": {"annotations": {key: "now"}}}});

    for (subresource, spec, is_allowed) in [
        ("", annotated("other"), true),
        (
            "",
            json!({"template": {"metadata": {"annotations": {"stoa.dev/pool": "p"}}}}),
            false,
        ),
        (
            "",
            json!({"template": {"spec": {"nodeSelector": {"host": "a"}}}}),
            false,
        ),
        ("", annotated("kubectl.kubernetes.io/restartedAt"), true),
        ("scale", json!({"replicas": 2}), true),
        ("", json!({"paused": true}), true),
        ("", json!({"paused": false}), true),
        ("scale", json!({"replicas": 0}), true),
        ("scale", json!({"replicas": 1}), true),
    ] {
        let result = fixture
            .merge("deployments", "w", subresource, json!({"spec": spec}))
            .await;
        assert_eq!(
            result.err().map(|failure| failure.code()),
            (!is_allowed).then_some(403),
            "{spec}"
        );
    }
}

#[tokio::test]
async fn a_queue_starts_a_job_but_cannot_change_what_it_does() {
    let mut fixture = fixture().await;
    let env = json!([{"name": "RUN", "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['run']"}}}]);
    let mut job = workload("jobs", mounting());
    job["spec"]["suspend"] = true.into();
    job["spec"]["template"]["spec"]["nodeSelector"] = json!({"rack": "r1"});
    job["spec"]["template"]["spec"]["containers"][0]["env"] = env;
    fixture.create_as(admin(), "jobs", job).await.unwrap();
    let hooks = TestWebhookServer::start().await;
    let annotated = |key: &str| json!({"template": {"metadata": {"annotations": {key: "x"}}}});
    let selecting = |labels: Value| json!({"template": {"spec": {"nodeSelector": labels}}});
    for (spec, is_allowed) in [
        (selecting(json!({"flavor": "spot"})), true),
        (selecting(json!({"flavor": null})), true),
        (selecting(json!({"rack": "r2"})), false),
        (annotated("run"), false),
        (annotated("before-the-injector"), true),
        (annotated("injector.example.com/image"), false),
        (annotated("kueue.x-k8s.io/workload"), true),
        (json!({"suspend": false}), true),
    ] {
        if spec == annotated("injector.example.com/image") {
            fixture.user = admin();
            hooks
                .mutating(&fixture, "m", &["/allow"], rules(&["pods"]))
                .await;
        }
        fixture.user = jane();
        let result = fixture.merge("jobs", "w", "", json!({"spec": spec})).await;
        assert_eq!(
            result.err().map(|it| it.code()),
            (!is_allowed).then_some(403),
            "{spec}"
        );
    }
    fixture.user = admin();
    let pod = pod_of(&fixture.get("jobs", "w").await.unwrap(), "p");
    fixture
        .create_as(User::controllers(), "pods", pod)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_privileged_namespace_grants_the_host_permissions() {
    let mut fixture = fixture().await;
    let level =
        json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
    for (user, expected) in [(jane(), Some(403)), (admin(), None)] {
        fixture.user = user;
        let labelled = fixture.merge("namespaces", "default", "", level.clone());
        assert_eq!(labelled.await.err().map(|failure| failure.code()), expected);
        let created = fixture.create_as(jane(), "daemonsets", workload("daemonsets", mounting()));
        assert_eq!(created.await.err().map(|failure| failure.code()), expected);
    }
}

#[tokio::test]
async fn each_pod_of_a_transaction_is_confined_as_its_authors() {
    let mut fixture = fixture().await;
    let cron_job = fixture
        .create_as(jane(), "cronjobs", workload("cronjobs", json!({})))
        .await;
    let job = owned_by(&cron_job.unwrap(), workload("jobs", json!({})));
    let job = fixture
        .create_as(User::controllers(), "jobs", job)
        .await
        .unwrap();
    let set = fixture
        .create_as(admin(), "daemonsets", workload("daemonsets", json!({})))
        .await;
    let operations = [pod_of(&job, "janes"), pod_of(&set.unwrap(), "admins")].map(|body| {
        json!({"apiVersion": "v1", "resource": "pods", "namespace": "default", "verb": "create", "body": body})
    });
    let both = json!({"operations": operations});
    fixture
        .transaction_as(User::controllers(), both)
        .await
        .unwrap();
    assert!(fixture.is_confined("janes").await);
    assert!(!fixture.is_confined("admins").await);
}

#[tokio::test]
async fn an_administrators_change_does_not_lift_the_confinement() {
    let mut fixture = fixture().await;
    let set = fixture
        .create_as(jane(), "replicasets", workload("replicasets", json!({})))
        .await
        .unwrap();
    fixture.user = admin();
    let changed = fixture
        .merge("replicasets", "w", "", json!({"spec": mounting()}))
        .await
        .unwrap();
    fixture
        .create_as(User::controllers(), "pods", pod_of(&changed, "p"))
        .await
        .unwrap();
    assert!(fixture.is_confined("p").await);
    fixture.delete("replicasets", "w", json!({})).await.unwrap();
    let late = fixture.create("pods", pod_of(&set, "late")).await;
    assert_eq!(late.unwrap_err().code(), 409);
}

#[tokio::test]
async fn a_deployment_cannot_start_a_replica_set_that_its_author_could_not() {
    let mut fixture = fixture().await;
    let janes = fixture
        .create_as(jane(), "deployments", workload("deployments", json!({})))
        .await;
    let mut idle = owned_by(&janes.unwrap(), workload("replicasets", mounting()));
    idle["spec"]["replicas"] = 0.into();
    fixture
        .create_as(admin(), "replicasets", idle)
        .await
        .unwrap();
    fixture.user = User::controllers();
    let scaled = fixture
        .merge("replicasets", "w", "", json!({"spec": {"replicas": 1}}))
        .await;
    assert_eq!(scaled.unwrap_err().code(), 403);
}

#[tokio::test]
async fn the_pod_of_a_revision_is_admitted_as_the_revisions_author() {
    let mut fixture = fixture().await;
    let set = fixture
        .create_as(
            admin(),
            "statefulsets",
            workload("statefulsets", mounting()),
        )
        .await
        .unwrap();
    for (user, name, expected) in [
        (jane(), "janes", Some(403)),
        (User::controllers(), "own", None),
    ] {
        let revision = owned_by(
            &set,
            json!({"metadata": {"name": name}, "revision": 1, "data": {"spec": mounting()}}),
        );
        fixture
            .create_as(user, "controllerrevisions", revision)
            .await
            .unwrap();
        let mut pod = pod_of(&set, name);
        pod["metadata"]["labels"]["controller-revision-hash"] = name.into();
        let created = fixture.create_as(User::controllers(), "pods", pod).await;
        assert_eq!(created.err().map(|failure| failure.code()), expected);
    }
}

#[tokio::test]
async fn quotas_and_security_levels_apply_to_the_controllers() {
    let mut fixture = fixture().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"count/pods": "1"}}});
    fixture.create("resourcequotas", quota).await.unwrap();
    let set = fixture
        .create("replicasets", workload("replicasets", json!({})))
        .await
        .unwrap();
    fixture
        .create_as(User::controllers(), "pods", pod_of(&set, "a"))
        .await
        .unwrap();
    let refused = fixture.create("pods", pod_of(&set, "b")).await.unwrap_err();
    assert!(
        refused.message().contains("exceeded quota"),
        "{}",
        refused.message()
    );

    fixture.user = admin();
    let level = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    fixture
        .merge("namespaces", "default", "", level)
        .await
        .unwrap();
    let (set, warnings) = fixture
        .create_warned("daemonsets", workload("daemonsets", mounting()))
        .await;
    assert!(
        warnings[0].starts_with("would violate PodSecurity"),
        "{warnings:?}"
    );
    let refused = fixture
        .create_as(User::controllers(), "pods", pod_of(&set, "c"))
        .await;
    assert!(
        refused
            .unwrap_err()
            .message()
            .contains("violates PodSecurity")
    );
}

#[tokio::test]
async fn a_rerun_needs_the_permissions_of_its_pods() {
    let mut fixture = fixture().await;
    fixture
        .create_as(admin(), "jobs", workload("jobs", mounting()))
        .await
        .unwrap();
    let failed = json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}});
    fixture.merge("jobs", "w", "status", failed).await.unwrap();
    fixture.user = jane();
    let rerun = |pod: Value| json!({"metadata": {"annotations": {"stoa.dev/rerun": "1"}}, "spec": {"template": {"spec": pod}}});
    for pod in [
        json!({}),
        json!({"nodeSelector": {"host": "a"}}),
        json!({"hostname": "other"}),
    ] {
        let refused = fixture.merge("jobs", "w", "", rerun(pod)).await;
        assert_eq!(refused.unwrap_err().code(), 403);
    }
    let job = fixture
        .merge("jobs", "w", "", rerun(json!({"volumes": null})))
        .await
        .unwrap();
    assert_eq!(job["status"]["conditions"], json!([]));
    fixture
        .create_as(User::controllers(), "pods", pod_of(&job, "p"))
        .await
        .unwrap();
    assert!(fixture.is_confined("p").await);
}
