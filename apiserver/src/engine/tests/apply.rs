//! Server-side apply, end to end: creating, co-owning, conflicts, force and removal.

use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;

use super::rig::{EngineFixture, config_map, task};
use crate::call::{RequestVerb, ResourceCall};

pub(super) fn data(pairs: &[(&str, &str)]) -> Value {
    let data: serde_json::Map<String, Value> = pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).into()))
        .collect();
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": data})
}

impl EngineFixture {
    /// Sends an apply PATCH; `query` must at least name the manager.
    pub(super) async fn apply(
        &self,
        plural: &str,
        subresource: &str,
        config: &Value,
        query: &str,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Patch;
            call.name = config["metadata"]["name"].as_str().map(String::from);
            call.subresource = Some(subresource.to_owned()).filter(|sub| !sub.is_empty());
            call.params = Params::parse(query).unwrap();
            call.body = RawBody {
                bytes: config.to_string().into(),
                media: BodyMediaType::Apply,
            };
        };
        self.object(plural, adjust).await
    }

    async fn applied(&self, manager: &str, pairs: &[(&str, &str)]) -> Result<Value, StatusError> {
        let query = format!("fieldManager={manager}");
        self.apply("configmaps", "", &data(pairs), &query).await
    }
}

/// Returns every managedFields entry as `manager operation subresource: fields`.
pub(super) fn owners(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array();
    let word = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    let line = |entry: &Value| {
        let who = [
            word(entry, "manager"),
            word(entry, "operation"),
            word(entry, "subresource"),
        ];
        format!("{}: {}", who.join(" ").trim_end(), entry["fieldsV1"])
    };
    entries.into_iter().flatten().map(line).collect()
}

#[tokio::test]
async fn apply_creates_a_missing_object() {
    let fixture = EngineFixture::start().await;
    let made = fixture.applied("a", &[("x", "1")]).await.unwrap();
    assert_eq!(made["data"], json!({"x": "1"}));
    let entry = json!([{
        "manager": "a", "operation": "Apply", "apiVersion": "v1", "time": "2026-01-01T00:00:10Z",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {"f:x": {}}},
    }]);
    assert_eq!(made["metadata"]["managedFields"], entry);
    let failure = fixture
        .apply("tasks", "status", &task("t"), "fieldManager=a")
        .await;
    assert_eq!(failure.unwrap_err().code(), 404, "not its status");
    let mut with_uid = task("t");
    with_uid["metadata"]["uid"] = "u".into();
    let failure = fixture
        .apply("tasks", "", &with_uid, "fieldManager=a")
        .await
        .unwrap_err();
    assert_eq!(
        (failure.code(), failure.message()),
        (
            409,
            "Operation cannot be fulfilled on tasks.stoa.dev \"t\": uid mismatch: the provided object \
             specified uid u, and no existing object was found"
        )
    );
}

#[tokio::test]
async fn shared_fields_are_co_owned_and_omitted_fields_are_removed() {
    let fixture = EngineFixture::start().await;
    fixture
        .applied("a", &[("x", "1"), ("y", "1")])
        .await
        .unwrap();
    let both = fixture
        .applied("b", &[("x", "1"), ("z", "1")])
        .await
        .unwrap();
    assert_eq!(
        owners(&both),
        [
            r#"a Apply: {"f:data":{"f:x":{},"f:y":{}}}"#,
            r#"b Apply: {"f:data":{"f:x":{},"f:z":{}}}"#
        ]
    );
    let left = fixture.applied("a", &[]).await.unwrap();
    assert_eq!(left["data"], json!({"x": "1", "z": "1"}), "y was a's alone");
    let gone = fixture.applied("b", &[("z", "1")]).await.unwrap();
    assert_eq!(gone["data"], json!({"z": "1"}));
    assert_eq!(
        owners(&gone),
        [
            r#"a Apply: {"f:data":{}}"#,
            r#"b Apply: {"f:data":{"f:z":{}}}"#
        ],
        "an empty map is something that was said"
    );
}

#[tokio::test]
async fn the_owner_of_an_atomic_list_can_remove_its_entries() {
    let fixture = EngineFixture::start().await;
    let service = |port: u16| {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
            "spec": {"ports": [{"port": port, "name": "web"}]},
        })
    };
    fixture
        .apply("services", "", &service(80), "fieldManager=a")
        .await
        .unwrap();
    let whole = json!([{
        "op": "replace", "path": "/metadata/managedFields/0/fieldsV1",
        "value": {"f:spec": {"f:ports": {}}},
    }]);
    let old = fixture
        .patch("services", "s", "json-patch", &whole)
        .await
        .unwrap();
    assert_eq!(owners(&old), [r#"a Apply: {"f:spec":{"f:ports":{}}}"#]);
    let new = fixture
        .apply("services", "", &service(8080), "fieldManager=a")
        .await
        .unwrap();
    let ports = new["spec"]["ports"].as_array().unwrap();
    assert_eq!((ports.len(), &ports[0]["port"]), (1, &json!(8080)), "{new}");
}

#[tokio::test]
async fn conflicts_and_force() {
    let fixture = EngineFixture::start().await;
    fixture
        .applied("a", &[("x", "1"), ("y", "1")])
        .await
        .unwrap();
    let failure = fixture.applied("b", &[("x", "2")]).await.unwrap_err();
    let status = failure.to_status();
    assert_eq!(
        status,
        json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "Conflict",
            "code": 409,
            "message": "Apply failed with 1 conflict: conflict with \"a\": .data.x",
            "details": {"causes": [{
                "reason": "FieldManagerConflict", "message": "conflict with \"a\"", "field": ".data.x",
            }]},
        })
    );
    let failure = fixture
        .applied("b", &[("x", "2"), ("y", "2")])
        .await
        .unwrap_err();
    assert_eq!(
        failure.message(),
        "Apply failed with 2 conflicts: conflicts with \"a\":\n- .data.x\n- .data.y"
    );
    let config = data(&[("x", "2")]);
    let forced = fixture.apply("configmaps", "", &config, "fieldManager=b&force=true");
    let forced = forced.await.unwrap();
    assert_eq!(forced["data"], json!({"x": "2", "y": "1"}));
    assert_eq!(
        owners(&forced),
        [
            r#"a Apply: {"f:data":{"f:y":{}}}"#,
            r#"b Apply: {"f:data":{"f:x":{}}}"#
        ]
    );
}

#[tokio::test]
async fn conflicts_with_updates_name_version_and_subresource() {
    let fixture = EngineFixture::start().await;
    fixture
        .create_with("tasks", task("t"), "fieldManager=maker")
        .await
        .unwrap();
    let mut config = task("t");
    config["spec"]["command"] = json!(["false"]);
    let failure = fixture
        .apply("tasks", "", &config, "fieldManager=b")
        .await
        .unwrap_err();
    assert_eq!(
        failure.message(),
        "Apply failed with 1 conflict: conflict with \"maker\" using stoa.dev/v1: .spec.command"
    );
    fixture
        .merge("tasks", "t", "status", json!({"status": {"message": "x"}}))
        .await
        .unwrap();
    let status = json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
                        "status": {"message": "y"}});
    let failure = fixture
        .apply("tasks", "status", &status, "fieldManager=b")
        .await
        .unwrap_err();
    assert_eq!(
        failure.message(),
        "Apply failed with 1 conflict: conflict with \"unknown\" with subresource \"status\" using \
         stoa.dev/v1: .status.message"
    );
    let forced = fixture
        .apply("tasks", "status", &status, "fieldManager=b&force=1")
        .await
        .unwrap();
    assert_eq!(forced["status"]["message"], "y");
    let own = r#"b Apply status: {"f:status":{"f:message":{}}}"#.to_owned();
    assert!(owners(&forced).contains(&own), "{:?}", owners(&forced));
}

#[tokio::test]
async fn a_no_op_apply_writes_nothing() {
    let fixture = EngineFixture::start().await;
    let made = fixture.applied("a", &[("x", "1")]).await.unwrap();
    assert_eq!(fixture.applied("a", &[("x", "1")]).await.unwrap(), made);
    let shared = fixture.applied("b", &[("x", "1")]).await.unwrap();
    assert_ne!(
        shared["metadata"]["resourceVersion"],
        made["metadata"]["resourceVersion"]
    );
    assert_eq!(fixture.applied("b", &[("x", "1")]).await.unwrap(), shared);
    let update = fixture.update("configmaps", shared.clone()).await.unwrap();
    assert_eq!(update, shared);
    let config = data(&[("x", "9")]);
    let query = "fieldManager=b&force=true&dryRun=All";
    let dry = fixture.apply("configmaps", "", &config, query);
    assert_eq!(dry.await.unwrap()["data"]["x"], "9");
    assert_eq!(fixture.get("configmaps", "c").await.unwrap(), shared);
}

#[tokio::test]
async fn fields_from_before_the_first_apply() {
    let fixture = EngineFixture::start().await;
    let bundle = json!({"operations": [{
        "verb": "create", "apiVersion": "v1", "resource": "configmaps", "namespace": "default",
        "body": config_map("c", "1"),
    }]});
    fixture
        .transaction_as(stoa_objects::user::User::controllers(), bundle)
        .await
        .unwrap();
    assert_eq!(
        owners(&fixture.get("configmaps", "c").await.unwrap()),
        [""; 0]
    );
    let failure = fixture.applied("a", &[("v", "2")]).await.unwrap_err();
    assert_eq!(
        failure.message(),
        "Apply failed with 1 conflict: conflict with \"before-first-apply\" using v1: .data.v"
    );
    let applied = fixture.applied("a", &[("w", "2")]).await.unwrap();
    assert_eq!(
        owners(&applied),
        [
            r#"a Apply: {"f:data":{"f:w":{}}}"#,
            r#"before-first-apply Update: {"f:data":{".":{},"f:v":{}}}"#
        ]
    );
}

#[tokio::test]
async fn bodies() {
    let fixture = EngineFixture::start().await;
    let good = data(&[("x", "1")]);
    let with = |path: &str, value: Value| {
        let mut config = good.clone();
        let (parent, field) = path.rsplit_once('/').unwrap();
        config.pointer_mut(parent).unwrap()[field] = value;
        config
    };
    for (config, code, message) in [
        (
            with("/kind", "Secret".into()),
            400,
            "invalid object type: /v1, Kind=Secret",
        ),
        (
            with("/apiVersion", "a/v1".into()),
            400,
            "invalid object type: a/v1, Kind=ConfigMap",
        ),
        (
            json!({"metadata": {"name": "c"}}),
            400,
            "invalid object type: /, Kind=",
        ),
        (
            with("/metadata/managedFields", json!([])),
            400,
            "metadata.managedFields must be nil",
        ),
        (
            with("/spec", json!({"x": 1})),
            500,
            "failed to create typed patch object (/c; /v1, Kind=ConfigMap): .spec: field not declared in schema",
        ),
        (
            with("/data/x", 1.into()),
            500,
            "failed to create typed patch object (/c; /v1, Kind=ConfigMap): .data.x: expected string, got \
             &value.valueUnstructured{Value:1}",
        ),
    ] {
        let failure = fixture
            .apply("configmaps", "", &config, "fieldManager=a")
            .await
            .unwrap_err();
        assert_eq!((failure.code(), failure.message()), (code, message));
    }
}

#[tokio::test]
async fn a_schema_error_shows_no_value_of_a_secret() {
    let fixture = EngineFixture::start().await;
    let not_text = ".stringData.pin: expected string, got &value.valueUnstructured{Value:<hidden>}";
    for (data, message) in [
        (json!({"pin": 1}), not_text),
        (json!({"pin": false}), not_text),
        (json!("no"), ".stringData: expected map, got &{<hidden>}"),
    ] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": data});
        let applied = fixture.apply("secrets", "", &secret, "fieldManager=a");
        assert_eq!(
            applied.await.unwrap_err().message(),
            format!("failed to create typed patch object (/s; /v1, Kind=Secret): {message}")
        );
    }
}

#[tokio::test]
async fn options() {
    let fixture = EngineFixture::start().await;
    let good = data(&[("x", "1")]);
    let failure = fixture
        .apply("configmaps", "", &good, "")
        .await
        .unwrap_err();
    assert_eq!(
        (failure.code(), failure.message()),
        (
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch"
        )
    );
    fixture.applied("a", &[("x", "1")]).await.unwrap();
    let forced = fixture.call("configmaps", Some("default"), |call| {
        call.verb = RequestVerb::Patch;
        call.name = Some("c".into());
        call.params = Params::parse("force=false").unwrap();
        call.body.media = BodyMediaType::MergePatch;
    });
    assert_eq!(
        forced.await.unwrap_err().message(),
        "PatchOptions.meta.k8s.io \"\" is invalid: force: Forbidden: may not be specified for non-apply patch"
    );
    let mut stale = good.clone();
    stale["metadata"]["resourceVersion"] = "1".into();
    let failure = fixture
        .apply("configmaps", "", &stale, "fieldManager=a")
        .await
        .unwrap_err();
    assert_eq!(failure.code(), 409);
}

#[tokio::test]
async fn a_three_way_merge_removes_only_what_the_last_manifest_had() {
    let fixture = EngineFixture::start().await;
    let with = |finalizer: &str| json!({"metadata": {"name": "c", "finalizers": [finalizer]}});
    fixture.create("configmaps", with("x.org/z")).await.unwrap();
    for own in ["x.org/a", "x.org/b"] {
        let manifest = with(own);
        let merged = fixture.patch("configmaps", "c", "three-way", &manifest);
        let merged = merged.await.unwrap();
        assert_eq!(merged["metadata"]["finalizers"], json!(["x.org/z", own]));
    }
    let list = json!([]);
    let no_object = fixture.patch("configmaps", "c", "three-way", &list);
    assert_eq!(no_object.await.unwrap_err().code(), 400);
}
