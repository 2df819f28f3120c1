//! Webhooks that name a Service, and the admission of connections.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use stoa_objects::keys;
use stoa_objects::user::User;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;

use super::rig::{EngineFixture, config_map, task};
use super::webhooks::TestWebhookServer;
use crate::engine::service_backends::{PortForwarder, TaskPort};
use crate::engine::unstored::UnstoredRequest;

/// The port of the webhook's task, which exists only behind [`TestAgent`].
const TASK_PORT: i32 = 8443;

/// Forwards the task's port to the test's server, which listens on this one.
#[derive(Debug)]
struct TestAgent(u16);

impl PortForwarder for TestAgent {
    fn forward<'a>(&'a self, port: &'a TaskPort) -> BoxFuture<'a, Result<DuplexStream, String>> {
        assert_eq!(
            (&*port.agent, &*port.uid, port.port),
            ("a1", "u1", TASK_PORT)
        );
        async move {
            let mut server = TcpStream::connect(("127.0.0.1", self.0)).await.unwrap();
            let (near, mut far) = tokio::io::duplex(4096);
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut server, &mut far).await });
            Ok(near)
        }
        .boxed()
    }
}

/// Creates a Service with one endpoint on this host.
async fn create_service(rig: &EngineFixture, name: &str, port: u16, mut endpoint: Value) {
    let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 443}]}});
    rig.create("services", service).await.unwrap();
    endpoint["addresses"] = json!(["127.0.0.1"]);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"labels": {"kubernetes.io/service-name": name}},
        "ports": [{"port": port}], "endpoints": [endpoint],
    });
    let key = keys::object(
        "discovery.k8s.io",
        "endpointslices",
        Some("default"),
        &format!("of-{name}"),
    );
    rig.store_directly(key, Some(slice)).await;
}

/// Returns the error of a write that a denying webhook in this Service sees.
async fn denial_through(rig: &EngineFixture, server: &TestWebhookServer, service: &str) -> String {
    let service = json!({"namespace": "default", "name": service, "path": "/deny"});
    let client = json!({"clientConfig": {"service": service, "caBundle": server.ca_bundle}, "timeoutSeconds": 30});
    server.validating(rig, &["/deny"], client).await;
    let failure = rig
        .create("configmaps", config_map("m", "1"))
        .await
        .unwrap_err();
    rig.delete("validatingwebhookconfigurations", "v", json!({}))
        .await
        .unwrap();
    failure.message().to_owned()
}

fn port_of(server: &TestWebhookServer) -> u16 {
    server.url.rsplit(':').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_service_is_resolved_from_its_slices_and_its_name_is_verified() {
    let (rig, server) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    create_service(&rig, "hook", port_of(&server), json!({})).await;
    create_service(&rig, "other", port_of(&server), json!({})).await;
    create_service(
        &rig,
        "idle",
        port_of(&server),
        json!({"conditions": {"ready": false}}),
    )
    .await;
    for (service, expected) in [
        ("hook", "not today"),
        ("other", "not valid for name \"other.default.svc\""),
        ("idle", "no endpoints available for service \"idle\""),
        (
            "none",
            "https://none.default.svc:443/deny?timeout=30s\": service \"none\" not found",
        ),
    ] {
        let message = denial_through(&rig, &server, service).await;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn a_task_is_reached_through_its_agent() {
    let (rig, server) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    rig.engine
        .set_port_forwarder(Arc::new(TestAgent(port_of(&server))));
    let mut running = task("t");
    running["metadata"]["uid"] = "u1".into();
    let ports = json!([{"containerPort": TASK_PORT, "hostPort": port_of(&server)}]);
    running["status"] = json!({"state": "Running", "agent": "a1", "ports": ports});
    rig.store_directly(
        keys::object("stoa.dev", "tasks", Some("default"), "t"),
        Some(running),
    )
    .await;
    let agent = json!({"metadata": {"name": "a1"}, "spec": {}});
    rig.create("agents", agent).await.unwrap();
    let target = json!({"targetRef": {"kind": "Task", "name": "t"}});
    create_service(&rig, "hook", port_of(&server), target).await;
    let view = rig.engine.store().view();
    let backend = crate::engine::service_backends::choose(&view, ("default", "hook"), "443", 0);
    assert!(backend.unwrap().task.is_some());
    let message = denial_through(&rig, &server, "hook").await;
    assert!(message.contains("not today"), "{message}");
}

#[tokio::test]
async fn a_connection_is_admitted_with_its_options() {
    let (rig, server) = (
        EngineFixture::start().await,
        TestWebhookServer::start().await,
    );
    let rule = json!({"operations": ["CONNECT"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods/attach"]});
    server
        .validating(
            &rig,
            &["/deny"],
            json!({"rules": [rule], "timeoutSeconds": 30}),
        )
        .await;
    let user = User::new("jane", "people");
    let connect = |subresource| {
        rig.engine.admit_connect(UnstoredRequest {
            user: &user,
            plural: "pods",
            namespace: Some("default"),
            name: "p",
            subresource,
            object: json!({"kind": "PodAttachOptions", "stdin": true}),
        })
    };
    connect("exec").await.unwrap();
    assert_eq!(connect("attach").await.unwrap_err().code(), 403);
    let request = server.received.lock().unwrap().remove(0);
    let seen = json!([
        request["operation"],
        request["name"],
        request["resource"]["resource"],
        request["object"]
    ]);
    let options = json!({"apiVersion": "v1", "kind": "PodAttachOptions", "stdin": true});
    assert_eq!(seen, json!(["CONNECT", "p", "pods", options]));
}
