//! Requests to a task's agent at its address, for when it has no tunnel. The agent is only a
//! socket here. `tunnels.rs` tests the other path.

use std::sync::Arc;

use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;
use stoa_apiserver::pki::{self, CertSubject};
use stoa_manifests::kinds::{Agent, Framework, Task};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::rig::{TestApiServer, framework, now_s, raw, task};

/// Serves one request over mutual TLS with `response`. Returns the request line, or `None` if the
/// server sends no request.
async fn agent(
    server: &TestApiServer,
    listener: &TcpListener,
    name: &str,
    response: &'static str,
) -> Option<String> {
    let ca = server.ca();
    let names = ["stoa-agent".to_owned()];
    let pair = ca
        .issue(&CertSubject::Agent(name.into()), &names, now_s())
        .unwrap();
    // Only servers may request logs from an agent.
    let acceptor = TlsAcceptor::from(Arc::new(pki::peer_server(&ca, &pair).unwrap()));
    let (tcp, _) = listener.accept().await.unwrap();
    let mut tls = acceptor.accept(tcp).await.ok()?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(tls.read_u8().await.ok()?);
    }
    tls.write_all(response.as_bytes()).await.unwrap();
    tls.shutdown().await.unwrap();
    Some(String::from_utf8(head).ok()?.lines().next()?.to_owned())
}

pub(crate) const LOG: &str =
    "/apis/stoa.dev/v1/namespaces/default/tasks/t/log?follow=true&tailLines=3";

/// Makes the task `t`.
pub(crate) async fn create_task(server: &TestApiServer) -> Task {
    let frameworks: Api<Framework> = Api::namespaced(server.admin().await, "default");
    let framework = serde_json::from_value(framework()).unwrap();
    let params = PostParams::default();
    frameworks.create(&params, &framework).await.unwrap();
    let tasks: Api<Task> = Api::namespaced(server.handle.client(), "default");
    let created = serde_json::from_value(task("t")).unwrap();
    tasks.create(&params, &created).await.unwrap()
}

/// Runs the task on the agent `a1`, which reports this address.
pub(crate) async fn bind_task(server: &TestApiServer, address: &str) {
    let agents: Api<Agent> = Api::all(server.handle.client());
    let host = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a1"}, "spec": {}});
    let host = serde_json::from_value(host).unwrap();
    let created = agents.create(&PostParams::default(), &host).await;
    created.unwrap();
    let merge = |value| Patch::Merge(value);
    let params = PatchParams::default();
    let status = merge(json!({"status": {"address": address}}));
    agents.patch_status("a1", &params, &status).await.unwrap();
    let tasks: Api<Task> = Api::namespaced(server.handle.client(), "default");
    let bound = merge(json!({"spec": {"agent": "a1"}}));
    tasks.patch("t", &params, &bound).await.unwrap();
    let status = merge(json!({"status": {"state": "Staging", "agent": "a1"}}));
    tasks.patch_status("t", &params, &status).await.unwrap();
}

/// A chunked response.
pub(crate) const HELLO: &str =
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nhello\n\r\n0\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn logs_come_from_the_agent() {
    let server = TestApiServer::start().await;
    let (admin, created) = (server.admin().await, create_task(&server).await);
    let (code, waiting) = raw(&admin, "GET", LOG, &[], "").await;
    assert_eq!(code, 400);
    let message = waiting["message"].as_str().unwrap();
    assert!(message.contains("waiting to start"), "{message}");
    let as_pod = "/api/v1/namespaces/default/pods/t/log";
    assert_eq!(
        raw(&admin, "GET", as_pod, &[], "").await.0,
        404,
        "a permission on Pods reaches no other Task"
    );

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    bind_task(&server, &listener.local_addr().unwrap().to_string()).await;
    let (line, (code, _)) = tokio::join!(
        agent(&server, &listener, "a2", HELLO),
        raw(&admin, "GET", LOG, &[], "")
    );
    assert_eq!((line, code), (None, 503), "another agent has the address");
    let (line, (code, text)) = tokio::join!(
        agent(&server, &listener, "a1", HELLO),
        raw(&admin, "GET", LOG, &[], "")
    );
    assert_eq!((code, text), (200, json!("hello\n")));
    let uid = created.metadata.uid.unwrap();
    assert_eq!(
        line.unwrap(),
        format!("GET /v1/tasks/{uid}/0/log?follow=true&tailLines=3 HTTP/1.1")
    );
    server.stop().await;
}
