//! The admission of claims: the default class, expansion, quotas, limits and authors.

use serde_json::{Value, json};
use stoa_manifests::storage::STATEFUL_SET_ANNOTATION;
use stoa_objects::status::StatusError;
use stoa_objects::user::{MASTERS, User};
use stoa_registry::kinds::storage::class::DEFAULT_ANNOTATION;

use super::rig::{EngineFixture, now};
use super::storage::{CLAIMS, claim_spec, ephemeral, sample};
use crate::bootstrap::ensure_system_objects;

fn claim(name: &str, size: &str, class: Option<&str>) -> Value {
    let mut spec = claim_spec(size);
    spec["storageClassName"] = class.into();
    json!({"metadata": {"name": name}, "spec": spec})
}

#[track_caller]
fn assert_refused(result: Result<Value, StatusError>, expected: &str) {
    let failure = result.unwrap_err();
    let message = failure.message();
    assert!(message.contains(expected), "{message}");
}

impl EngineFixture {
    async fn add(&self, plural: &str, object: Value) -> Value {
        self.create(plural, object).await.unwrap()
    }

    async fn class_of_new(&self, claim: Value) -> Value {
        self.add(CLAIMS, claim).await["spec"]["storageClassName"].take()
    }

    /// Creates the claim `x` of the class `x`, bound to a PersistentVolume of 2Gi.
    async fn add_bound_claim(&self) {
        let mut claim = claim("x", "2Gi", Some("x"));
        claim["spec"]["volumeName"] = "x".into();
        let uid = self.add(CLAIMS, claim).await["metadata"]["uid"].take();
        let reference = json!({"namespace": "default", "name": "x", "uid": uid});
        let more = json!({"spec": {"claimRef": reference, "storageClassName": "x"}});
        self.add("persistentvolumes", sample("persistentvolumes", &more))
            .await;
        let claim = self.get(CLAIMS, "x").await.unwrap();
        assert_eq!(claim["status"]["phase"], "Bound");
    }

    async fn resize_claim(&self, size: &str) -> Result<Value, StatusError> {
        let patch = json!({"spec": claim_spec(size)});
        self.merge(CLAIMS, "x", "", patch).await
    }

    /// Returns the usage after a recount, which every write of a quota makes.
    async fn quota_used(&self, entry: &str) -> Value {
        let quota = self.merge("resourcequotas", "q", "", json!({})).await;
        quota.unwrap()["status"]["used"][entry].take()
    }
}

fn quota(hard: Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})
}

#[tokio::test]
async fn a_claim_without_a_class_gets_the_newest_default() {
    let fixture = EngineFixture::start().await;
    assert_eq!(fixture.class_of_new(claim("a", "1", None)).await, "local");
    assert_eq!(fixture.class_of_new(claim("b", "1", Some(""))).await, "");
    let mut annotated = claim("c", "1", None);
    annotated["metadata"]["annotations"] =
        json!({"volume.beta.kubernetes.io/storage-class": "old"});
    assert_eq!(fixture.class_of_new(annotated).await, "old");
    let marked = json!({"metadata": {"name": "gold", "annotations": {DEFAULT_ANNOTATION: "true"}}});
    for more in [marked, json!({})] {
        let class = sample("storageclasses", &more);
        fixture.add("storageclasses", class).await;
    }
    assert_eq!(fixture.class_of_new(claim("d", "1", None)).await, "gold");
}

#[tokio::test]
async fn a_new_leader_does_not_restore_the_default_class() {
    let fixture = EngineFixture::start().await;
    let deleted = fixture.delete("storageclasses", "local", json!({})).await;
    deleted.unwrap();
    let ensured = ensure_system_objects(&fixture.engine, now(), 99).await;
    ensured.unwrap();
    assert_refused(fixture.get("storageclasses", "local").await, "not found");
    assert!(fixture.class_of_new(claim("a", "1", None)).await.is_null());
    let patch = json!({"spec": {"storageClassName": "later"}});
    fixture.merge(CLAIMS, "a", "", patch).await.unwrap();
}

#[tokio::test]
async fn a_bound_claim_grows_within_its_class_limits_and_quota() {
    let fixture = EngineFixture::start().await;
    fixture.add_bound_claim().await;
    assert_refused(fixture.resize_claim("3Gi").await, "\"x\" does not exist");
    let class = sample("storageclasses", &json!({}));
    fixture.add("storageclasses", class).await;
    assert_refused(fixture.resize_claim("3Gi").await, "allowVolumeExpansion");
    let allow = json!({"allowVolumeExpansion": true});
    let allowed = fixture.merge("storageclasses", "x", "", allow).await;
    allowed.unwrap();
    let item = json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "8Gi"}});
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [item]}});
    fixture.add("limitranges", range).await;
    let hard = json!({"requests.storage": "5Gi"});
    fixture.add("resourcequotas", quota(hard)).await;
    let small = fixture.create(CLAIMS, claim("a", "1Mi", None)).await;
    assert_refused(small, "is 1Gi, but request is 1Mi");
    for (size, expected) in [
        (
            "9Gi",
            "maximum storage usage per PersistentVolumeClaim is 8Gi",
        ),
        (
            "6Gi",
            "requested: requests.storage=4Gi, used: requests.storage=2Gi",
        ),
        ("1Gi", "can not be less than status.capacity"),
    ] {
        assert_refused(fixture.resize_claim(size).await, expected);
    }
    for size in ["5Gi", "2Gi"] {
        fixture.resize_claim(size).await.unwrap();
        assert_eq!(fixture.quota_used("requests.storage").await, size);
    }
    let begun = json!({"status": {"allocatedResources": {"storage": "4Gi"}}});
    fixture.merge(CLAIMS, "x", "status", begun).await.unwrap();
    assert_eq!(fixture.quota_used("requests.storage").await, "4Gi");
}

#[tokio::test]
async fn a_quota_counts_the_claims_of_one_class() {
    const COUNT: &str = "local.storageclass.storage.k8s.io/persistentvolumeclaims";
    const SIZE: &str = "gold.storageclass.storage.k8s.io/requests.storage";
    let fixture = EngineFixture::start().await;
    let hard = json!({COUNT: "1", SIZE: "3Gi", CLAIMS: "3"});
    fixture.add("resourcequotas", quota(hard)).await;
    for (name, size, class, refusal) in [
        ("a", "9Gi", None, None),
        ("b", "1Gi", None, Some(COUNT)),
        ("c", "2Gi", Some("gold"), None),
        ("d", "2Gi", Some("gold"), Some(SIZE)),
        ("e", "9Gi", Some(""), None),
        ("f", "1Gi", Some(""), Some("persistentvolumeclaims=3")),
    ] {
        let result = fixture.create(CLAIMS, claim(name, size, class)).await;
        match refusal {
            Some(expected) => assert_refused(result, expected),
            None => assert!(result.is_ok(), "{result:?}"),
        }
    }
    assert_eq!(fixture.quota_used(COUNT).await, "1");
    assert_eq!(fixture.quota_used(SIZE).await, "2Gi");
}

#[tokio::test]
async fn a_controllers_claim_is_admitted_as_the_authors() {
    let mut fixture = EngineFixture::start().await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [CLAIMS]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "request.userInfo.username == 'jane'", "message": "only for jane"}],
    }});
    fixture.add("validatingadmissionpolicies", policy).await;
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    fixture
        .add("validatingadmissionpolicybindings", binding)
        .await;
    let hard = json!({"requests.storage": "1Gi"});
    fixture.add("resourcequotas", quota(hard)).await;
    fixture.user = User::new("jane", MASTERS);
    let set = sample("statefulsets", &json!({}));
    let set = fixture.add("statefulsets", set).await["metadata"]["uid"].take();
    fixture.user = User::new("john", MASTERS);
    let volumes = [ephemeral(&json!({"spec": claim_spec("1Gi")}))];
    let pod = sample("pods", &json!({"spec": {"volumes": volumes}}));
    let pod = fixture.add("pods", pod).await["metadata"]["uid"].take();

    fixture.user = User::controllers();
    let of_set = |name: &str, uid: &Value| {
        let mut claim = claim(name, "1Gi", None);
        claim["metadata"]["annotations"] = json!({STATEFUL_SET_ANNOTATION: uid});
        claim
    };
    let mut of_pod = of_set("x-tmp", &set);
    of_pod["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "x", "uid": pod, "controller": true}]);
    assert_refused(fixture.create(CLAIMS, of_pod).await, "only for jane");
    fixture.add(CLAIMS, of_set("data-x-0", &set)).await;
    let second = fixture.create(CLAIMS, of_set("data-x-1", &set)).await;
    assert_refused(second, "exceeded quota");
    let orphan = fixture.create(CLAIMS, of_set("a", &"gone".into())).await;
    assert_refused(orphan, "does not exist");

    fixture.delete("pods", "x", json!({})).await.unwrap();
    let view = fixture.engine.store().view();
    assert_eq!(view.keys(b"/workload-authors/").count(), 1, "the set's");
}
