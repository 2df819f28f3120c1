//! The operator API against a real API server: writes use the caller's permissions and are visible
//! immediately.

use std::time::Duration;

use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use kube::Client;
use serde_json::{Value, json};
use stoa_mesos_listener::{MesosBody, MesosRequest};
use stoa_mesos_master::auth::MesosCaller;
use stoa_mesos_master::operator;
use tokio::time::timeout;

use crate::server::{self, TIMEOUT, TestServer};

/// An operator API client for one user.
struct OperatorFixture {
    context: operator::OperatorContext,
    caller: MesosCaller,
}

impl OperatorFixture {
    fn new(context: &operator::OperatorContext, user: &str, group: &str) -> Self {
        let caller = MesosCaller::authenticated(&context.master, user, &[group.to_owned()]);
        Self {
            context: context.clone(),
            caller,
        }
    }

    async fn request(&self, method: Method, path: &str, body: String) -> http::Response<MesosBody> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let mut request = MesosRequest {
            method,
            path: path.to_owned(),
            query: Some(query.to_owned()),
            headers: http::HeaderMap::new(),
            body: body.into(),
            peer: self.context.master.address,
            local: self.context.master.address,
            tls: false,
            owner: None,
        };
        let media = HeaderValue::from_static("application/json");
        request.headers.insert("content-type", media);
        let response = operator::handle(&self.context, &self.caller, &request);
        timeout(TIMEOUT, response).await.unwrap()
    }

    /// Returns the status code and body of a call.
    async fn call(&self, call: &Value) -> (u16, Value) {
        read(
            self.request(Method::POST, "/api/v1", call.to_string())
                .await,
        )
        .await
    }

    async fn page(&self, path: &str) -> Value {
        let (code, page) = read(self.request(Method::GET, path, String::new()).await).await;
        assert_eq!(code, 200, "{path}: {page}");
        page
    }
}

/// Returns the status code and body. Plain text becomes a JSON string.
async fn read(response: http::Response<MesosBody>) -> (u16, Value) {
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    (code, serde_json::from_str(&text).unwrap_or(text.into()))
}

/// Returns the next event of a stream. Each record arrives as one frame.
async fn event(stream: &mut MesosBody) -> Value {
    let frame = timeout(TIMEOUT, stream.frame()).await.unwrap();
    let record = frame.unwrap().unwrap().into_data().unwrap();
    let text = String::from_utf8(record.to_vec()).unwrap();
    let (length, event) = text.split_once('\n').unwrap();
    assert_eq!(length.parse(), Ok(event.len()));
    serde_json::from_str(event).unwrap()
}

/// Returns the next event of this type.
async fn event_of(stream: &mut MesosBody, kind: &str) -> Value {
    loop {
        let event = event(stream).await;
        if event["type"] == kind {
            return event;
        }
    }
}

async fn send(client: &Client, method: &str, path: &str, body: &Value) -> Value {
    server::send(client, method, &format!("/apis/stoa.dev/v1/{path}"), body).await
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_and_change_the_cluster() {
    let server = TestServer::start().await;
    let context = operator::OperatorContext::new(server.master_context());
    let operator = OperatorFixture::new(&context, "admin", "system:masters");
    let nobody = OperatorFixture::new(&context, "nobody", "nobodies");
    roles(&operator, &nobody).await;
    events(&operator, &nobody).await;
    agents(&operator).await;

    server.stop().await;
}

async fn roles(operator: &OperatorFixture, nobody: &OperatorFixture) {
    let health = operator.call(&json!({"type": "GET_HEALTH"})).await;
    assert_eq!(
        health,
        (
            200,
            json!({"type": "GET_HEALTH", "get_health": {"healthy": true}})
        )
    );

    let weights = json!({"weight_infos": [{"role": "eng/batch", "weight": 2.5}]});
    let update = json!({"type": "UPDATE_WEIGHTS", "update_weights": weights});
    assert_eq!(nobody.call(&update).await.0, 403);
    assert_eq!(operator.call(&update).await, (200, json!("")));
    let (_, seen) = operator.call(&json!({"type": "GET_WEIGHTS"})).await;
    let seen = seen["get_weights"]["weight_infos"].as_array().unwrap();
    assert!(seen.contains(&weights["weight_infos"][0]), "{seen:?}");

    let config = json!({"role": "dev", "guarantees": {}, "limits": {"cpus": {"value": 2.0}}});
    let update = json!({"type": "UPDATE_QUOTA", "update_quota": {"quota_configs": [config]}});
    assert_eq!(operator.call(&update).await, (200, json!("")));
    assert_eq!(operator.page("/quota").await["configs"], json!([config]));
    let remove = operator
        .request(Method::DELETE, "/master/quota/dev", String::new())
        .await;
    assert_eq!(read(remove).await, (200, json!("")));
    assert_eq!(operator.page("/master/quota").await["configs"], json!([]));
}

async fn events(operator: &OperatorFixture, nobody: &OperatorFixture) {
    let subscribe = || json!({"type": "SUBSCRIBE"}).to_string();
    let response = operator
        .request(Method::POST, "/api/v1/operator", subscribe())
        .await;
    assert_eq!(response.headers()["content-type"], "application/json");
    let mut stream = response.into_body();
    let first = event(&mut stream).await;
    assert_eq!(first["type"], "SUBSCRIBED");
    assert!(
        first["subscribed"]["get_state"]["get_tasks"].is_object(),
        "{first}"
    );
    assert_eq!(event(&mut stream).await, json!({"type": "HEARTBEAT"}));

    let info = json!({"user": "root", "name": "Spark", "role": "eng/batch"});
    let spec = json!({"pool": "eng.batch", "scheduler": "External", "mesos": info});
    let frameworks = "namespaces/default/frameworks";
    let client = &operator.caller.client;
    send(
        client,
        "POST",
        frameworks,
        &object("Framework", "spark", &spec),
    )
    .await;
    let added = event_of(&mut stream, "FRAMEWORK_ADDED").await;
    let id = &added["framework_added"]["framework"]["framework_info"]["id"];
    assert_eq!(*id, json!({"value": "spark"}));

    let teardown = json!({"type": "TEARDOWN", "teardown": {"framework_id": id}});
    assert_eq!(nobody.call(&teardown).await.0, 403);
    let form = "frameworkId=spark".to_owned();
    let ended = operator
        .request(Method::POST, "/master/teardown", form)
        .await;
    assert_eq!(read(ended).await, (200, json!("")));
    event_of(&mut stream, "FRAMEWORK_REMOVED").await;
    assert_eq!(
        operator.call(&teardown).await.0,
        400,
        "it has ended already"
    );
    let state = operator.page("/master/state.json").await;
    assert_eq!(state["completed_frameworks"][0]["id"], "spark");
}

async fn agents(operator: &OperatorFixture) {
    let client = &operator.context.master.client;
    send(client, "POST", "agents", &object("Agent", "a1", &json!({}))).await;
    let status = json!({"status": {"phase": "Ready", "allocatable": {"cpus": "4", "mem": "8Gi"}}});
    send(client, "PATCH", "agents/a1/status", &status).await;
    let listed = async {
        while operator.page("/slaves").await["slaves"] == json!([]) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, listed).await.unwrap();

    let id = json!({"value": "a1"});
    let on = |kind: &str| json!({"type": kind, kind.to_lowercase(): {"agent_id": id}});
    assert_eq!(operator.call(&on("REACTIVATE_AGENT")).await.0, 400);
    assert_eq!(operator.call(&on("DRAIN_AGENT")).await, (200, json!("")));
    let slave = operator.page("/slaves?slave_id=a1").await["slaves"][0].take();
    assert_eq!(slave["drain_info"]["state"], "DRAINED");
    assert_eq!(
        (&slave["active"], &slave["deactivated"]),
        (&json!(false), &json!(true))
    );
    assert_eq!(
        operator.call(&on("REACTIVATE_AGENT")).await,
        (200, json!(""))
    );
    assert_eq!(operator.page("/slaves").await["slaves"][0]["active"], true);

    let cpus = json!([{"name": "cpus", "type": "SCALAR", "scalar": {"value": 1.0},
        "reservations": [{"type": "DYNAMIC", "role": "dev"}]}]);
    for (kind, code) in [
        ("RESERVE_RESOURCES", 202),
        ("UNRESERVE_RESOURCES", 202),
        ("UNRESERVE_RESOURCES", 409),
    ] {
        let mut call = on(kind);
        call[kind.to_lowercase()]["resources"] = cpus.clone();
        assert_eq!(operator.call(&call).await.0, code, "{kind}");
    }
    assert_eq!(
        operator.call(&on("MARK_AGENT_GONE")).await,
        (200, json!(""))
    );
    assert_eq!(operator.page("/slaves").await["slaves"], json!([]));
    assert_eq!(operator.call(&on("MARK_AGENT_GONE")).await.0, 404);
}
