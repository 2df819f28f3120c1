//! Webhooks over real HTTPS that allow, deny, patch, hang or return garbage.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::params::Params;
use stoa_objects::user::User;
use tokio::net::TcpListener;

use super::rig::{EngineFixture, config_map, json_body, now, task};
use crate::call::{Annotations, RequestVerb, ResourceCall};

/// Runs once, before a webhook responds.
type BeforeResponse = Arc<Mutex<Option<BoxFuture<'static, ()>>>>;

/// A webhook server that records its requests and responds according to the path.
pub(super) struct TestWebhookServer {
    pub(super) url: String,
    pub(super) ca_bundle: String,
    pub(super) received: Arc<Mutex<Vec<Value>>>,
    meanwhile: BeforeResponse,
}

fn respond(path: &str, request: &Value) -> Option<Vec<u8>> {
    if path == "/convert" {
        return Some(converted(request).to_string().into());
    }
    let patch = |operations: Value| json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(operations.to_string())});
    let mut response = match path {
        "/allow" => json!({"allowed": true, "warnings": ["mind the gap"]}),
        "/deny" => {
            json!({"allowed": false, "status": {"code": 403, "reason": "Forbidden", "message": "not today"}})
        }
        "/label" => patch(json!([
            {"op": "add", "path": "/metadata/labels", "value": {"seen": "yes"}},
            {"op": "add", "path": "/spec", "value": {"fields": "nobody knows"}},
            {"op": "replace", "path": "/metadata/uid", "value": "stolen"},
        ])),
        "/count" => {
            let n = request["object"]["data"]["n"]
                .as_str()
                .map_or(0, |n| n.parse().unwrap());
            patch(json!([{"op": "add", "path": "/data/n", "value": (n + 1).to_string()}]))
        }
        "/null" => patch(Value::Null),
        "/name" => patch(json!([{"op": "replace", "path": "/metadata/name", "value": "chosen"}])),
        "/seven" => patch(json!([{"op": "replace", "path": "/spec/replicas", "value": 7}])),
        "/garbage" => return Some(b"\x00\xffno json".to_vec()),
        "/stranger" => json!({"allowed": true, "uid": "somebody else"}),
        _ => return None,
    };
    if response["uid"].is_null() {
        response["uid"] = request["uid"].clone();
    }
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Some(review.to_string().into())
}

/// Returns the fields of a webhook that gets all requests for these resources.
pub(super) fn rules(resources: &[&str]) -> Value {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources});
    json!({"rules": [rule], "timeoutSeconds": 30})
}

/// Changes nothing but the version.
fn converted(request: &Value) -> Value {
    let mut objects = request["objects"].clone();
    for object in objects.as_array_mut().unwrap() {
        object["apiVersion"] = request["desiredAPIVersion"].clone();
    }
    let response = json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response})
}

async fn serve(received: Arc<Mutex<Vec<Value>>>, meanwhile: BeforeResponse) -> TestWebhookServer {
    let made =
        rcgen::generate_simple_self_signed(["localhost", "hook.default.svc"].map(String::from))
            .unwrap();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "https://localhost:{}",
        listener.local_addr().unwrap().port()
    );
    let (seen, during) = (Arc::clone(&received), Arc::clone(&meanwhile));
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            let (acceptor, seen) = (acceptor.clone(), Arc::clone(&seen));
            let during = Arc::clone(&during);
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(socket).await else {
                    return;
                };
                let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
                    let (seen, during) = (Arc::clone(&seen), Arc::clone(&during));
                    async move {
                        let path = request.uri().path().to_owned();
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let review: Value = serde_json::from_slice(&body).unwrap();
                        seen.lock().unwrap().push(review["request"].clone());
                        let happens = during.lock().unwrap().take();
                        if let Some(happens) = happens {
                            happens.await;
                        }
                        match respond(&path, &review["request"]) {
                            Some(bytes) => Ok::<_, std::convert::Infallible>(hyper::Response::new(
                                Full::new(Bytes::from(bytes)),
                            )),
                            None => std::future::pending().await,
                        }
                    }
                });
                let _ended = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    TestWebhookServer {
        url,
        ca_bundle: STANDARD.encode(made.cert.pem()),
        received,
        meanwhile,
    }
}

impl TestWebhookServer {
    pub(super) async fn start() -> Self {
        serve(Arc::default(), Arc::default()).await
    }

    /// Makes a controller patch a ConfigMap before the next response.
    fn patch_before_response(&self, fixture: &EngineFixture, name: &'static str, patch: Value) {
        let resource = fixture
            .engine
            .registry()
            .by_plural("", "configmaps")
            .unwrap();
        let call = ResourceCall {
            verb: RequestVerb::Patch,
            resource,
            namespace: Some("default".into()),
            name: Some(name.into()),
            subresource: None,
            params: Params::default(),
            user: User::controllers(),
            body: RawBody {
                bytes: patch.to_string().into(),
                media: BodyMediaType::MergePatch,
            },
            now: now(),
            seed: fixture.seed(),
            runs_admission: true,
            annotations: Annotations::default(),
        };
        let engine = fixture.engine.clone();
        let write = async move { _ = engine.call(call).await.unwrap() };
        *self.meanwhile.lock().unwrap() = Some(write.boxed());
    }

    fn configuration(&self, kind: &str, name: &str, paths: &[&str], more: &Value) -> Value {
        let hooks = paths.iter().map(|path| {
            let mut hook = json!({
                "name": format!("{path}.example.com").trim_start_matches('/'),
                "clientConfig": {"url": format!("{}{path}", self.url), "caBundle": self.ca_bundle},
                "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
                "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 1,
            });
            for (field, value) in more.as_object().unwrap() {
                hook[field] = value.clone();
            }
            hook
        });
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name},
               "webhooks": hooks.collect::<Vec<_>>()})
    }

    pub(super) async fn validating(&self, fixture: &EngineFixture, paths: &[&str], more: Value) {
        let own = self.configuration("ValidatingWebhookConfiguration", "v", paths, &more);
        fixture
            .create("validatingwebhookconfigurations", own)
            .await
            .unwrap();
    }

    pub(super) async fn mutating(
        &self,
        fixture: &EngineFixture,
        name: &str,
        paths: &[&str],
        more: Value,
    ) {
        let own = self.configuration("MutatingWebhookConfiguration", name, paths, &more);
        fixture
            .create("mutatingwebhookconfigurations", own)
            .await
            .unwrap();
    }

    pub(super) fn received(&self) -> Vec<Value> {
        std::mem::take(&mut self.received.lock().unwrap())
    }
}

#[tokio::test]
async fn validating_webhooks_allow_and_refuse() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    hooks.validating(&fixture, &["/allow"], json!({})).await;
    let (_, warnings) = fixture
        .create_warned("configmaps", config_map("a", "1"))
        .await;
    assert_eq!(warnings, ["mind the gap"]);
    let received = hooks.received();
    assert_eq!(received.len(), 1);
    assert_eq!(received[0]["operation"], "CREATE");
    assert_eq!(
        received[0]["resource"],
        json!({"group": "", "version": "v1", "resource": "configmaps"})
    );
    assert_eq!(received[0]["object"]["data"], json!({"v": "1"}));
    assert_eq!(received[0]["userInfo"]["username"], "admin");
    assert_eq!(
        (&received[0]["oldObject"], &received[0]["dryRun"]),
        (&Value::Null, &json!(false))
    );
    // Other kinds, and the admission configuration itself, are not sent to the webhook.
    fixture.create("tasks", task("t")).await.unwrap();
    fixture
        .delete("validatingwebhookconfigurations", "v", json!({}))
        .await
        .unwrap();
    assert!(hooks.received().is_empty());
    hooks
        .validating(&fixture, &["/allow", "/deny"], json!({}))
        .await;
    for failure in [
        fixture
            .create("configmaps", config_map("b", "1"))
            .await
            .unwrap_err(),
        fixture
            .merge("configmaps", "a", "", json!({"data": {"v": "2"}}))
            .await
            .unwrap_err(),
        fixture
            .delete("configmaps", "a", json!({}))
            .await
            .unwrap_err(),
        fixture
            .delete_collection("configmaps", "")
            .await
            .unwrap_err(),
    ] {
        assert_eq!(
            (failure.code(), failure.reason(), failure.message()),
            (
                403,
                "Forbidden",
                "admission webhook \"deny.example.com\" denied the request: not today"
            )
        );
    }
    let operations: Vec<Value> = hooks
        .received()
        .iter()
        .map(|one| one["operation"].clone())
        .collect();
    assert_eq!(operations.iter().filter(|one| *one == "DELETE").count(), 4);
    // Objects that the controllers create go through admission like any others.
    let mut fixture = fixture;
    fixture.user = User::controllers();
    let refused = fixture.create("configmaps", config_map("own", "1")).await;
    assert_eq!(refused.unwrap_err().code(), 403);
    assert!(!hooks.received().is_empty());
}

#[tokio::test]
async fn mutating_webhooks_change_only_mutable_fields() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    hooks
        .mutating(
            &fixture,
            "a",
            &["/label"],
            json!({"objectSelector": {"matchLabels": {"app": "x"}}}),
        )
        .await;
    let mut labelled = config_map("a", "1");
    labelled["metadata"]["labels"] = json!({"app": "x"});
    let made = fixture.create("configmaps", labelled).await.unwrap();
    assert_eq!(made["metadata"]["labels"], json!({"seen": "yes"}));
    assert!(
        made.get("spec").is_none(),
        "what the schema does not know is dropped"
    );
    assert_ne!(made["metadata"]["uid"], "stolen");
    let plain = fixture
        .create("configmaps", config_map("b", "1"))
        .await
        .unwrap();
    assert!(plain["metadata"].get("labels").is_none());
    assert_eq!(hooks.received().len(), 1);
}

#[tokio::test]
async fn if_needed_webhooks_are_reinvoked() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    hooks
        .mutating(
            &fixture,
            "a",
            &["/count"],
            json!({"reinvocationPolicy": "IfNeeded"}),
        )
        .await;
    hooks.mutating(&fixture, "b", &["/count"], json!({})).await;
    let made = fixture
        .create("configmaps", config_map("a", "1"))
        .await
        .unwrap();
    assert_eq!(made["data"]["n"], "3");
    assert_eq!(
        hooks.received().len(),
        3,
        "each question is put once, however often the write is computed"
    );
    let bundle: Vec<Value> = ["c", "d"]
        .map(|name| {
            json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default", "verb": "create",
                   "body": config_map(name, "1")})
        })
        .into();
    fixture
        .transaction(json!({"operations": bundle}))
        .await
        .unwrap();
    assert_eq!(hooks.received().len(), 6);
    assert_eq!(
        fixture.get("configmaps", "d").await.unwrap()["data"]["n"],
        "3"
    );
}

/// After the response, the write is planned on the latest state. The webhook is called again only
/// if its request has changed.
#[tokio::test]
async fn a_webhook_is_called_again_only_if_its_request_changed() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    for name in ["a", "b"] {
        fixture
            .create("configmaps", config_map(name, "1"))
            .await
            .unwrap();
    }
    hooks.validating(&fixture, &["/allow"], json!({})).await;
    let own = || json!({"data": {"own": "1"}});
    let other = || json!({"data": {"other": "1"}});
    hooks.patch_before_response(&fixture, "b", other());
    fixture.merge("configmaps", "a", "", own()).await.unwrap();
    assert_eq!(
        hooks.received().len(),
        1,
        "another object is not its business"
    );
    hooks.patch_before_response(&fixture, "b", json!({"data": {"other": "2"}}));
    let merged = fixture.merge("configmaps", "b", "", own()).await.unwrap();
    let both = json!({"v": "1", "own": "1", "other": "2"});
    assert_eq!(merged["data"], both, "nobody's write is lost");
    let received = hooks.received();
    let objects: Vec<&Value> = received.iter().map(|one| &one["object"]["data"]).collect();
    let first = json!({"v": "1", "own": "1", "other": "1"});
    assert_eq!(objects, [&first, &both]);
}

/// A kind with two versions that the webhook converts.
pub(super) fn two_versions(hooks: &TestWebhookServer) -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = |name: &str| {
        let schema = json!({"openAPIV3Schema": schema});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": schema})
    };
    let client = json!({"url": format!("{}/convert", hooks.url), "caBundle": hooks.ca_bundle});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "gates.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "gates", "kind": "Gate"},
            "versions": [version("v1"), version("v2")],
            "conversion": {"strategy": "Webhook",
                           "webhook": {"clientConfig": client, "conversionReviewVersions": ["v1"]}},
        },
    })
}

/// Writes under a quota are serialized. The lock is released before any webhook is called,
/// including one that converts the response; otherwise this webhook and the write would deadlock.
#[tokio::test]
async fn a_webhook_may_write_under_the_same_quota() {
    let (fixture, hooks) = (
        Arc::new(EngineFixture::start().await),
        TestWebhookServer::start().await,
    );
    let definition = fixture.create("customresourcedefinitions", two_versions(&hooks));
    definition.await.unwrap();
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"configmaps": "9"}}});
    fixture.create("resourcequotas", quota).await.unwrap();
    let create = |name: &'static str| {
        let fixture = Arc::clone(&fixture);
        async move { _ = fixture.create("configmaps", config_map(name, "1")).await }
    };
    let (first, second) = (create("a"), create("b"));
    let next = Arc::clone(&hooks.meanwhile);
    let both = async move {
        first.await;
        *next.lock().unwrap() = Some(second.boxed());
    };
    *hooks.meanwhile.lock().unwrap() = Some(both.boxed());
    let v2 = fixture
        .engine
        .registry()
        .lookup("example.com", "v2", "gates");
    let gate =
        json!({"apiVersion": "example.com/v2", "kind": "Gate", "metadata": {"name": "front"}});
    let made = fixture.object("gates", |call| {
        call.resource = v2.unwrap();
        call.body = json_body(&gate);
    });
    made.await.unwrap();
    let received = hooks.received();
    let versions: Vec<&Value> = received
        .iter()
        .map(|one| &one["desiredAPIVersion"])
        .collect();
    assert_eq!(versions, ["example.com/v1", "example.com/v2"]);
    let maps = fixture.list("configmaps", "").await.unwrap();
    assert_eq!(maps.names(), ["a", "b"]);
}

#[tokio::test]
async fn timeouts_and_invalid_responses_follow_the_failure_policy() {
    let expected = BTreeMap::from([
        ("/silent", "context deadline exceeded"),
        (
            "/garbage",
            "received invalid webhook response: couldn't get version/kind",
        ),
        (
            "/stranger",
            "received invalid webhook response: expected response.uid=",
        ),
    ]);
    for (path, text) in expected {
        let (fixture, hooks) = (
            EngineFixture::start().await,
            TestWebhookServer::start().await,
        );
        hooks.validating(&fixture, &[path], json!({})).await;
        let failure = fixture
            .create("configmaps", config_map("a", "1"))
            .await
            .unwrap_err();
        assert_eq!((failure.code(), failure.reason()), (500, "InternalError"));
        let name = path.trim_start_matches('/');
        let intro =
            format!("Internal error occurred: failed calling webhook \"{name}.example.com\": ");
        assert!(failure.message().starts_with(&intro), "{failure}");
        assert!(failure.message().contains(text), "{failure}");
        let open = json!({"webhooks": [hooks.configuration("", "", &[path], &json!({"failurePolicy": "Ignore"}))["webhooks"][0]]});
        fixture
            .merge("validatingwebhookconfigurations", "v", "", open)
            .await
            .unwrap();
        fixture
            .create("configmaps", config_map("a", "1"))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn match_conditions_skip_a_webhook() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    let only =
        json!({"matchConditions": [{"name": "big", "expression": "object.data.v == 'big'"}]});
    hooks.validating(&fixture, &["/deny"], only).await;
    fixture
        .create("configmaps", config_map("a", "small"))
        .await
        .unwrap();
    assert!(hooks.received().is_empty());
    fixture
        .create("configmaps", config_map("b", "big"))
        .await
        .unwrap_err();
    let odd = json!({"webhooks": [hooks.configuration("", "", &["/allow"], &json!({
        "matchConditions": [{"name": "odd", "expression": "object.data.nothing == 'big'"}],
    }))["webhooks"][0]]});
    fixture
        .merge("validatingwebhookconfigurations", "v", "", odd)
        .await
        .unwrap();
    let failure = fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap_err();
    assert!(
        failure.message().starts_with("configmaps \"c\" is forbidden: expression 'object.data.nothing == 'big'' resulted in error: "),
        "{failure}"
    );
}

#[tokio::test]
async fn unreachable_and_untrusted_webhooks() {
    let (fixture, hooks) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let foreign = json!({"url": format!("{}/allow", hooks.url), "caBundle": STANDARD.encode(other.cert.pem())});
    hooks
        .validating(&fixture, &["/allow"], json!({"clientConfig": foreign}))
        .await;
    let failure = fixture
        .create("configmaps", config_map("a", "1"))
        .await
        .unwrap_err();
    assert!(
        failure.message().contains("failed to call webhook: Post"),
        "{failure}"
    );
    assert!(hooks.received().is_empty());
    // A dry run calls the webhook too, with `dryRun` set.
    fixture
        .delete("validatingwebhookconfigurations", "v", json!({}))
        .await
        .unwrap();
    hooks.validating(&fixture, &["/allow"], json!({})).await;
    fixture
        .create_with("configmaps", config_map("a", "1"), "dryRun=All")
        .await
        .unwrap();
    assert_eq!(hooks.received()[0]["dryRun"], true);
    assert_eq!(
        fixture.get("configmaps", "a").await.unwrap_err().code(),
        404
    );
}

#[tokio::test]
async fn invalid_configurations_are_rejected() {
    let fixture = EngineFixture::start().await;
    let wrong = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "w"},
        "webhooks": [{
            "name": "short", "sideEffects": "Some", "admissionReviewVersions": ["v1"], "timeoutSeconds": 31,
            "clientConfig": {"url": "http://x/y?z"},
            "rules": [{"operations": ["EAT"], "apiGroups": ["*", "a"], "apiVersions": ["v1"], "resources": []}],
        }, {
            "name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v2"],
            "clientConfig": {"service": {"name": "s", "namespace": "n", "path": "x"}},
        }],
    });
    let failure = fixture
        .create("validatingwebhookconfigurations", wrong)
        .await
        .unwrap_err();
    for text in [
        "webhooks[0].name: Invalid value: \"short\": should be a domain with at least three segments separated by dots",
        "webhooks[0].rules[0].operations[0]: Unsupported value: \"EAT\": supported values: \"*\", \"CONNECT\", \"CREATE\", \"DELETE\", \"UPDATE\"",
        "webhooks[0].rules[0].apiGroups: Invalid value: [\"*\",\"a\"]: if '*' is present, must not specify other API groups",
        "webhooks[0].rules[0].resources: Required value",
        "webhooks[0].sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\"",
        "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
        "webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
        "webhooks[0].clientConfig.url: Invalid value: \"z\": query parameters are not permitted in the URL",
        "webhooks[1].admissionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1",
        "webhooks[1].clientConfig.service.path: Invalid value: \"x\": must start with a '/'",
    ] {
        assert!(failure.message().contains(text), "{text}\n{failure}");
    }
}
