//! Two versions of a kind that differ, and a webhook over real HTTPS that converts between them:
//! `v1` has `spec.host` and `spec.port`, `v2` has `spec.address`.

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::https_server::{listen, serve};
use crate::rig::{APPLY, JSON, MERGE, TestApiServer, raw};
use crate::watches::WatchLineReader;

const V1: &str = "/apis/example.com/v1/namespaces/default/gates";
const V2: &str = "/apis/example.com/v2/namespaces/default/gates";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

type CorruptResponse = fn(&mut Value);

/// The webhook's recorded requests, and how it corrupts its responses.
#[derive(Default)]
struct ConversionWebhookState {
    received: Vec<(String, usize)>,
    spoil: Option<CorruptResponse>,
}

#[derive(Clone)]
struct ConversionWebhookServer {
    url: String,
    ca_bundle: String,
    state: Arc<Mutex<ConversionWebhookState>>,
}

fn convert(mut object: Value, to: &str) -> Value {
    let spec = object["spec"].take();
    object["spec"] = match to {
        _ if spec.as_object().is_none_or(serde_json::Map::is_empty) => json!({}),
        "example.com/v2" => {
            let word = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
            json!({"address": format!("{}:{}", word("host"), word("port")), "odd": true})
        }
        _ => {
            let (host, port) = spec["address"]
                .as_str()
                .unwrap_or(":")
                .split_once(':')
                .unwrap();
            json!({"host": host, "port": port})
        }
    };
    object["apiVersion"] = to.into();
    object["metadata"]["annotations"] = json!({"converted-to": to});
    object["metadata"]["generation"] = 99.into();
    object
}

impl ConversionWebhookServer {
    fn respond(&self, body: &[u8]) -> Value {
        let review: Value = serde_json::from_slice(body).unwrap();
        let request = &review["request"];
        let to = request["desiredAPIVersion"].as_str().unwrap();
        let objects = request["objects"].as_array().unwrap();
        let converted: Vec<Value> = objects.iter().map(|one| convert(one.clone(), to)).collect();
        let mut response = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
            "response": {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": converted},
        });
        let mut state = self.state.lock().unwrap();
        state.received.push((to.to_owned(), objects.len()));
        if let Some(spoil) = state.spoil {
            spoil(&mut response);
        }
        response
    }

    async fn start() -> Self {
        let (listener, port) = listen().await;
        let mut converter = Self {
            url: format!("https://localhost:{port}/convert"),
            ca_bundle: String::new(),
            state: Arc::default(),
        };
        let served = converter.clone();
        let certificate = serve(listener, None, move |request| {
            served.respond(request.body())
        });
        converter.ca_bundle = STANDARD.encode(certificate);
        converter
    }

    fn received(&self) -> Vec<(String, usize)> {
        std::mem::take(&mut self.state.lock().unwrap().received)
    }

    fn corrupt_responses(&self, how: Option<CorruptResponse>) {
        self.state.lock().unwrap().spoil = how;
    }

    fn definition(&self) -> Value {
        let text = json!({"type": "string"});
        let version = |name: &str, spec: Value| {
            let selectable = if name == "v1" {
                ".spec.host"
            } else {
                ".spec.address"
            };
            json!({"selectableFields": [{"jsonPath": selectable}],
                "name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": spec}}}}})
        };
        let client = json!({"url": self.url, "caBundle": self.ca_bundle});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "gates.example.com"},
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"plural": "gates", "kind": "Gate"},
                "versions": [version("v1", json!({"host": text, "port": text})), version("v2", json!({"address": text}))],
                "conversion": {"strategy": "Webhook",
                               "webhook": {"clientConfig": client, "conversionReviewVersions": ["v1"]}},
            },
        })
    }
}

fn gate(version: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Gate",
           "metadata": {"name": name}, "spec": spec})
    .to_string()
}

async fn ready() -> (TestApiServer, kube::Client, ConversionWebhookServer) {
    let (server, converter) = (
        TestApiServer::start().await,
        ConversionWebhookServer::start().await,
    );
    let client = server.admin().await;
    let body = converter.definition().to_string();
    let (code, response) = raw(&client, "POST", DEFINITIONS, &[JSON], body).await;
    assert_eq!(code, 201, "{response}");
    (server, client, converter)
}

async fn get(client: &kube::Client, path: &str) -> Value {
    let (code, response) = raw(client, "GET", path, &[], "").await;
    assert_eq!(code, 200, "{response}");
    response
}

async fn send(
    client: &kube::Client,
    method: &str,
    path: &str,
    media: (&str, &str),
    body: String,
) -> Value {
    let (code, response) = raw(client, method, path, &[media], body).await;
    assert!(code < 300, "{response}");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_written_and_read_in_either_version() {
    let (server, client, converter) = ready().await;
    let made = send(
        &client,
        "POST",
        V2,
        JSON,
        gate("v2", "a", &json!({"address": "h:1"})),
    )
    .await;
    assert_eq!(
        (&made["apiVersion"], &made["spec"]),
        (&json!("example.com/v2"), &json!({"address": "h:1"}))
    );
    assert_eq!(made["metadata"]["generation"], 1);
    converter.received();
    let stored = get(&client, &format!("{V1}/a")).await;
    assert_eq!(stored["spec"], json!({"host": "h", "port": "1"}));
    assert_eq!(
        converter.received(),
        [],
        "an object stored in the requested version needs no webhook call"
    );

    send(
        &client,
        "POST",
        V1,
        JSON,
        gate("v1", "b", &json!({"host": "g", "port": "2"})),
    )
    .await;
    send(
        &client,
        "POST",
        V1,
        JSON,
        gate("v1", "c", &json!({"host": "f", "port": "3"})),
    )
    .await;
    assert_eq!(converter.received(), []);
    lists(&client, &converter).await;
    writes(&client).await;
    deletes(&client, &converter).await;
    server.stop().await;
}

async fn lists(client: &kube::Client, converter: &ConversionWebhookServer) {
    let list = get(client, V2).await;
    let items = list["items"].as_array().unwrap();
    let addresses: Vec<&Value> = items.iter().map(|one| &one["spec"]).collect();
    assert_eq!(
        addresses,
        [
            &json!({"address": "h:1"}),
            &json!({"address": "g:2"}),
            &json!({"address": "f:3"})
        ]
    );
    assert!(
        items
            .iter()
            .all(|one| one["apiVersion"] == "example.com/v2")
    );
    assert_eq!(
        items[1]["metadata"]["annotations"]["converted-to"],
        "example.com/v2"
    );
    assert_eq!(
        items[1]["metadata"]["generation"], 1,
        "metadata is not the webhook's"
    );
    assert_eq!(
        converter.received(),
        [("example.com/v2".to_owned(), 3)],
        "one call for the list"
    );
}

/// Patches, applies and updates in the version that is not stored.
async fn writes(client: &kube::Client) {
    let patch = json!({"spec": {"address": "g:7"}}).to_string();
    let patched = send(client, "PATCH", &format!("{V2}/b"), MERGE, patch).await;
    assert_eq!(patched["spec"]["address"], "g:7");
    let stored = get(client, &format!("{V1}/b")).await;
    assert_eq!(
        (&stored["spec"]["port"], &stored["metadata"]["generation"]),
        (&json!("7"), &json!(2))
    );

    let path = format!("{V2}/c?fieldManager=me&force=true");
    let applied = send(
        client,
        "PATCH",
        &path,
        APPLY,
        gate("v2", "c", &json!({"address": "e:4"})),
    )
    .await;
    assert_eq!(applied["spec"]["address"], "e:4");
    let mut whole = get(client, &format!("{V2}/c")).await;
    whole["spec"]["address"] = "e:5".into();
    let updated = send(client, "PUT", &format!("{V2}/c"), JSON, whole.to_string()).await;
    assert_eq!(updated["spec"]["address"], "e:5");
    assert_eq!(get(client, &format!("{V1}/c")).await["spec"]["port"], "5");
    let dry = format!("{V2}/c?dryRun=All");
    let patch = json!({"spec": {"address": "e:6"}}).to_string();
    assert_eq!(
        send(client, "PATCH", &dry, MERGE, patch).await["spec"]["address"],
        "e:6"
    );
}

async fn deletes(client: &kube::Client, converter: &ConversionWebhookServer) {
    converter.received();
    let gone = send(client, "DELETE", V2, JSON, String::new()).await;
    assert_eq!(gone["items"][0]["spec"], json!({"address": "h:1"}));
    // Once to read them, and once for the response.
    let all = ("example.com/v2".to_owned(), 3);
    assert_eq!(converter.received(), [all.clone(), all]);
    assert_eq!(get(client, V1).await["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_list_is_aborted_if_a_later_chunk_cannot_be_converted() {
    let (server, client, converter) = ready().await;
    let spec = json!({"host": "h".repeat(530_000), "port": "1"});
    for name in ["a", "b", "c"] {
        send(&client, "POST", V1, JSON, gate("v1", name, &spec)).await;
    }
    let list = get(&client, V2).await;
    assert_eq!(list["items"][2]["apiVersion"], "example.com/v2");
    let counts: Vec<usize> = converter.received().iter().map(|call| call.1).collect();
    assert_eq!(counts, [2, 1]);

    converter.corrupt_responses(Some(|response| {
        if response["response"]["convertedObjects"][0]["metadata"]["name"] == "c" {
            response["response"] = Value::Null;
        }
    }));
    for (accept, encoding) in [
        ("application/json", "gzip"),
        ("application/yaml", "identity"),
    ] {
        let request = http::Request::get(V2)
            .header("accept", accept)
            .header("accept-encoding", encoding);
        let request = request.body(kube::client::Body::empty()).unwrap();
        if let Ok(response) = client.send(request).await {
            assert!(response.into_body().collect().await.is_err(), "{accept}");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_convert_and_end_when_that_fails() {
    let (server, client, converter) = ready().await;
    send(
        &client,
        "POST",
        V1,
        JSON,
        gate("v1", "a", &json!({"host": "h", "port": "1"})),
    )
    .await;
    let begin = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = WatchLineReader::open(&client, &format!("{V2}?watch=true&{begin}")).await;
    let added = watch.next().await.unwrap();
    assert_eq!(
        (&added["type"], &added["object"]["spec"]),
        (&json!("ADDED"), &json!({"address": "h:1"}))
    );
    let mark = watch.next().await.unwrap();
    assert_eq!(
        (&mark["type"], &mark["object"]["apiVersion"]),
        (&json!("BOOKMARK"), &json!("example.com/v2"))
    );
    assert_eq!(
        mark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    let patch = json!({"spec": {"port": "2"}}).to_string();
    let patched = send(&client, "PATCH", &format!("{V1}/a"), MERGE, patch).await;
    let modified = watch.next().await.unwrap();
    assert_eq!(
        (&modified["type"], &modified["object"]["spec"]),
        (&json!("MODIFIED"), &json!({"address": "h:2"}))
    );
    let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
    assert_eq!(version(&modified["object"]), version(&patched));
    let path = format!(
        "{V2}?watch=true&resourceVersion={}",
        version(&added["object"]).as_str().unwrap()
    );
    let mut resumed = WatchLineReader::open(&client, &path).await;
    assert_eq!(resumed.next().await.unwrap(), modified);

    converter.corrupt_responses(Some(|response| {
        response["response"]["result"] = json!({"status": "Failed", "message": "no idea"});
    }));
    let patch = json!({"spec": {"port": "3"}}).to_string();
    send(&client, "PATCH", &format!("{V1}/a"), MERGE, patch).await;
    let error = watch.next().await.unwrap();
    let text = "conversion webhook for example.com/v1, Kind=Gate failed: no idea";
    assert_eq!(
        (&error["type"], &error["object"]["message"]),
        (&json!("ERROR"), &json!(text))
    );
    assert_eq!(watch.next().await, None);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_that_fails_is_quoted_and_nothing_is_written() {
    const ERROR_PREFIX: &str = "conversion webhook for example.com/v1, Kind=Gate ";
    let (server, client, converter) = ready().await;
    send(
        &client,
        "POST",
        V1,
        JSON,
        gate("v1", "a", &json!({"host": "h", "port": "1"})),
    )
    .await;
    let spoilt: [(CorruptResponse, &str); 4] = [
        (
            |response| response["response"] = Value::Null,
            "failed: no response provided",
        ),
        (
            |response| response["response"]["convertedObjects"] = json!([]),
            "returned 0 objects, expected 1",
        ),
        (
            |response| response["response"]["convertedObjects"][0]["metadata"]["name"] = "z".into(),
            "returned invalid object: must have the same name: a != z",
        ),
        (
            |response| {
                response["response"]["convertedObjects"][0]["apiVersion"] = "example.com/v3".into()
            },
            "returned invalid object at index 0: invalid groupVersion (expected example.com/v2, received example.com/v3)",
        ),
    ];
    for (spoil, text) in spoilt {
        converter.corrupt_responses(Some(spoil));
        let (code, response) = raw(&client, "GET", &format!("{V2}/a"), &[], "").await;
        assert_eq!(
            (code, &response["message"]),
            (500, &json!(format!("{ERROR_PREFIX}{text}")))
        );
        assert_eq!(response.get("reason"), None, "{response}");
    }
    let (code, _) = raw(
        &client,
        "POST",
        V2,
        &[JSON],
        gate("v2", "b", &json!({"address": "g:1"})),
    )
    .await;
    assert_eq!(code, 500);
    let patch = json!({"spec": {"address": "h:9"}}).to_string();
    let (code, _) = raw(&client, "PATCH", &format!("{V2}/a"), &[MERGE], patch).await;
    assert_eq!(code, 500);
    let list = get(&client, V1).await;
    assert_eq!(list["items"].as_array().unwrap().len(), 1);
    assert_eq!(list["items"][0]["spec"]["port"], "1");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn field_selectors_see_the_requested_version() {
    let (server, client, _converter) = ready().await;
    let selected = format!("{V2}?fieldSelector=spec.address%3Dh:1");
    let names = |list: Value| -> Vec<Value> {
        let items = list["items"].as_array().unwrap().iter();
        items.map(|item| item["metadata"]["name"].clone()).collect()
    };
    for (name, port) in [("a", "1"), ("b", "2")] {
        let body = gate("v1", name, &json!({"host": "h", "port": port}));
        send(&client, "POST", V1, JSON, body).await;
    }
    assert_eq!(names(get(&client, &selected).await), ["a"]);
    let view = get(&client, &format!("{selected}&view=true")).await;
    assert_eq!(crate::views::summary(&view), "1: a");

    let mut watch = WatchLineReader::open(&client, &format!("{selected}&watch=true")).await;
    let mut expect = async |kind: &str, name: &str| {
        let event = watch.next().await.unwrap();
        let object = &event["object"];
        let found = [
            &event["type"],
            &object["metadata"]["name"],
            &object["spec"]["address"],
        ];
        assert_eq!(found, [kind, name, "h:1"]);
    };
    expect("ADDED", "a").await;
    for (name, patch) in [
        ("b", json!({"spec": {"port": "3"}})),
        ("b", json!({"spec": {"port": "1"}})),
        ("b", json!({"metadata": {"labels": {"x": "y"}}})),
        ("a", json!({"spec": {"port": "2"}})),
    ] {
        send(
            &client,
            "PATCH",
            &format!("{V1}/{name}"),
            MERGE,
            patch.to_string(),
        )
        .await;
    }
    assert_eq!(
        names(send(&client, "DELETE", &selected, JSON, String::new()).await),
        ["b"]
    );
    for (kind, name) in [
        ("ADDED", "b"),
        ("MODIFIED", "b"),
        ("DELETED", "a"),
        ("DELETED", "b"),
    ] {
        expect(kind, name).await;
    }
    assert_eq!(names(get(&client, V1).await), ["a"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn openapi_v2_has_a_definition_for_each_version() {
    let (server, client, _converter) = ready().await;
    let definitions = get(&client, "/openapi/v2").await["definitions"].take();
    for (version, field) in [("v1", "host"), ("v2", "address")] {
        let spec = &definitions[format!("com.example.{version}.Gate")]["properties"]["spec"];
        assert_eq!(spec["properties"][field], json!({"type": "string"}));
    }
    server.stop().await;
}

/// Invalid values for parts of the definition's webhook configuration, with the expected errors.
fn invalid_configs() -> [(&'static str, Value, &'static str); 8] {
    [
        (
            "/clientConfig",
            json!({"service": {"name": "s", "namespace": "n", "port": 0}}),
            "spec.conversion.webhookClientConfig.service.port: Invalid value: 0: must be between",
        ),
        (
            "/clientConfig",
            json!({}),
            "spec.conversion.webhookClientConfig: Required value: exactly one of url or service is required",
        ),
        (
            "/clientConfig",
            Value::Null,
            "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
        ),
        (
            "/clientConfig/url",
            json!("http://a"),
            "spec.conversion.webhookClientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme",
        ),
        (
            "/clientConfig/caBundle",
            json!("?"),
            "spec.conversion.webhookClientConfig.caBundle: Invalid value: unable to load root certificates",
        ),
        (
            "/conversionReviewVersions",
            json!([]),
            "spec.conversion.conversionReviewVersions: Required value",
        ),
        (
            "/conversionReviewVersions",
            json!(["v2"]),
            "spec.conversion.conversionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1, v1beta1",
        ),
        (
            "/conversionReviewVersions",
            json!(["v1", "v1"]),
            "spec.conversion.conversionReviewVersions[1]: Invalid value: \"v1\": duplicate version",
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_configuration_is_validated() {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let converter = ConversionWebhookServer {
        url: "https://localhost:1/convert".into(),
        ca_bundle: String::new(),
        state: Arc::default(),
    };
    let good = converter.definition();
    for (path, value, text) in invalid_configs() {
        let mut definition = good.clone();
        *definition
            .pointer_mut(&format!("/spec/conversion/webhook{path}"))
            .unwrap() = value;
        let (code, response) = raw(
            &client,
            "POST",
            DEFINITIONS,
            &[JSON],
            definition.to_string(),
        )
        .await;
        let message = response["message"].as_str().unwrap();
        assert!(code == 422 && message.contains(text), "{message}");
    }
    let mut definition = good;
    definition["spec"]["conversion"]["strategy"] = "None".into();
    let (_, response) = raw(
        &client,
        "POST",
        DEFINITIONS,
        &[JSON],
        definition.to_string(),
    )
    .await;
    let text = "spec.conversion.webhookClientConfig: Forbidden: should not be set when strategy is not set to Webhook";
    assert!(
        response["message"].as_str().unwrap().contains(text),
        "{response}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_sees_and_changes_the_version_that_it_names() {
    let (server, client, _converter) = ready().await;
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["gates"]});
    let expression =
        "[JSONPatch{op: 'replace', path: '/spec/address', value: object.spec.address + '0'}]";
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never", "failurePolicy": "Ignore",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}],
    });
    for (plural, spec) in [
        ("policies", policy),
        ("policybindings", json!({"policyName": "p"})),
    ] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/mutatingadmission{plural}");
        send(
            &client,
            "POST",
            &path,
            JSON,
            json!({"metadata": {"name": "p"}, "spec": spec}).to_string(),
        )
        .await;
    }
    let created = send(
        &client,
        "POST",
        V1,
        JSON,
        gate("v1", "a", &json!({"host": "h", "port": "8"})),
    )
    .await;
    assert_eq!(created["spec"], json!({"host": "h", "port": "80"}));
    server.stop().await;
}

/// Applies a spec to the gate `a`. `manager` may be followed by further parameters.
async fn apply(client: &kube::Client, version: &str, manager: &str, spec: &Value) -> (u16, Value) {
    let gates = if version == "v1" { V1 } else { V2 };
    let path = format!("{gates}/a?fieldManager={manager}");
    raw(client, "PATCH", &path, &[APPLY], gate(version, "a", spec)).await
}

/// Returns the fields of the spec that a manager owns.
fn owned_spec<'a>(object: &'a Value, manager: &str) -> &'a Value {
    let mut entries = object["metadata"]["managedFields"]
        .as_array()
        .unwrap()
        .iter();
    let entry = entries.find(|entry| entry["manager"] == manager);
    entry.map_or(&Value::Null, |entry| &entry["fieldsV1"]["f:spec"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_owns_its_fields_in_every_version() {
    let (server, client, converter) = ready().await;
    apply(&client, "v1", "old", &json!({"host": "h", "port": "1"})).await;
    let (code, _) = apply(&client, "v1", "old", &json!({"host": "h", "port": "2"})).await;
    assert_eq!((code, converter.received()), (200, Vec::new()));

    let address = json!({"address": "h:3"});
    let (code, refused) = apply(&client, "v2", "new", &address).await;
    let conflict = "Apply failed with 1 conflict: conflict with \"old\": .spec.port";
    assert_eq!((code, &refused["message"]), (409, &json!(conflict)));
    let (_, forced) = apply(&client, "v2", "new&force=true", &address).await;
    assert_eq!(owned_spec(&forced, "old"), &json!({"f:host": {}}));

    // The host is part of the address, so it stays when its first manager omits it.
    let (_, left) = apply(&client, "v1", "old", &json!({})).await;
    assert_eq!(left["spec"], json!({"host": "h", "port": "3"}));

    let path = format!("{V1}/a?fieldManager=editor");
    let patch = json!({"spec": {"port": "4"}}).to_string();
    let patched = send(&client, "PATCH", &path, MERGE, patch).await;
    assert_eq!(owned_spec(&patched, "new"), &Value::Null);

    // What an applier set in one version goes when it omits it in another.
    let spec = json!({"host": "g", "port": "5"});
    apply(&client, "v1", "new&force=true", &spec).await;
    let (code, emptied) = apply(&client, "v2", "new", &json!({})).await;
    assert_eq!((code, &emptied["spec"]), (200, &json!({})));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_of_the_stored_version_outlasts_a_failing_webhook() {
    let (server, client, converter) = ready().await;
    apply(&client, "v2", "new", &json!({"address": "h:1"})).await;
    converter.corrupt_responses(Some(|response| response["response"] = Value::Null));
    let patch = json!({"spec": {"port": "2"}}).to_string();
    send(&client, "PATCH", &format!("{V1}/a"), MERGE, patch).await;
    let (code, _) = apply(&client, "v1", "old", &json!({"host": "g"})).await;
    assert_eq!(code, 500, "its conflicts are unknown");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_are_deleted_with_their_definition_keep_its_defaults() {
    let (server, client, converter) = ready().await;
    for (name, finalizers) in [("a", json!(["example.com/keep"])), ("b", json!([]))] {
        let body = json!({"apiVersion": "example.com/v1", "kind": "Gate", "spec": {"host": "h"},
                          "metadata": {"name": name, "finalizers": finalizers}});
        send(&client, "POST", V1, JSON, body.to_string()).await;
    }
    let definition = format!("{DEFINITIONS}/gates.example.com");
    let mut versions = converter.definition()["spec"]["versions"].take();
    let spec = &mut versions[0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    spec["properties"]["port"]["default"] = "80".into();
    let patch = json!({"spec": {"versions": versions}}).to_string();
    send(&client, "PATCH", &definition, MERGE, patch).await;

    let mut watch = WatchLineReader::open(&client, &format!("{V1}?watch=true")).await;
    let mut expect = async |kind: &str, name: &str| {
        let event = watch.next().await.unwrap();
        let object = &event["object"];
        let found = [
            &event["type"],
            &object["metadata"]["name"],
            &object["spec"]["port"],
        ];
        assert_eq!(found, [kind, name, "80"]);
    };
    expect("ADDED", "a").await;
    expect("ADDED", "b").await;
    converter.corrupt_responses(Some(|response| response["response"] = Value::Null));
    send(&client, "DELETE", &definition, JSON, String::new()).await;
    expect("MODIFIED", "a").await;
    expect("DELETED", "b").await;

    converter.corrupt_responses(None);
    let kept = get(&client, &format!("{V2}/a")).await;
    assert_eq!(kept["spec"]["address"], "h:80");
    server.stop().await;
}
