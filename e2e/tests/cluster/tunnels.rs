//! Servers reach agents that they cannot dial through the reverse tunnels that those agents keep
//! open.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use http_body_util::BodyExt;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use stoa_apiserver::pki::ClusterCa;
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, certificates, connect, error, host, objects, process,
    wait,
};
use stoa_manifests::lifecycle::TaskState::{Finished, Running};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Flags for an agent that advertises an address with no listener.
const UNREACHABLE_FLAGS: &[&str] = &[
    "--resources",
    "cpus=4;mem=4Gi",
    "--advertise",
    "127.0.0.1:1",
];

const LOG: &str = "/apis/stoa.dev/v1/namespaces/default/tasks/writer/log";

/// Waits until the log can be read through this server.
async fn wait_log_readable(cluster: &TestCluster, server: &str) -> TestResult<()> {
    wait::until(&format!("the log through {server}"), TIMEOUT, async || {
        let client = cluster.client(server).await?;
        let text = connect::get_text(&client, LOG).await?;
        error::ensure(text.contains("first"), || text)
    })
    .await
}

/// A client that follows the log through one server.
struct LogFollowClient {
    body: kube::client::Body,
    text: String,
}

impl LogFollowClient {
    /// Starts following and reads the output so far.
    async fn start(cluster: &TestCluster, server: &str) -> TestResult<Self> {
        let request = http::Request::get(format!("{LOG}?follow=true"));
        let request = request.body(kube::client::Body::empty())?;
        let response = cluster.client(server).await?.send(request).await?;
        error::ensure(response.status().is_success(), || format!("{response:?}"))?;
        let (body, text) = (response.into_body(), String::new());
        let mut follower = Self { body, text };
        while !follower.text.contains("first") {
            let more = wait::timeout("the beginning", TIMEOUT, follower.read()).await??;
            error::ensure(more, || "the log ended".to_owned())?;
        }
        Ok(follower)
    }

    /// Reads a chunk. Returns false at the end of the stream.
    async fn read(&mut self) -> TestResult<bool> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        if let Some(data) = frame?.data_ref() {
            self.text += &String::from_utf8_lossy(data);
        }
        Ok(true)
    }

    async fn read_to_end(mut self) -> TestResult<String> {
        while wait::timeout("the end", TIMEOUT, self.read()).await?? {}
        Ok(self.text)
    }
}

#[test]
fn logs_of_an_unreachable_agent_are_served_by_every_server() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0).with_stable_leader()).await?;
        cluster.add_agent("a1", UNREACHABLE_FLAGS)?;
        cluster.wait_agents_ready().await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "writers", 1.0).await?;
        let gate = cluster.root().join("gate");
        let script = format!(
            "echo first; until [ -e {} ]; do sleep 0.1; done; echo last",
            gate.display()
        );
        objects::create(&client, &objects::task("writer", "writers", &script, "1")).await?;
        objects::wait_for_state(&client, "writer", Running, TIMEOUT).await?;
        let names = cluster.server_names();
        for name in &names {
            wait_log_readable(&cluster, name).await?;
        }

        // When an agent dies, its tunnels close and log streams fail. It reopens them after a
        // restart.
        let follower = LogFollowClient::start(&cluster, "s2").await?;
        cluster.kill("a1").await?;
        let broken = follower.read_to_end().await;
        assert!(broken.is_err(), "{broken:?}");
        cluster.restart("a1")?;

        // The same holds when a server restarts.
        cluster.kill("s3").await?;
        wait_log_readable(&cluster, "s2").await?;
        cluster.restart("s3")?;
        for name in &names {
            wait_log_readable(&cluster, name).await?;
        }
        let followers = names
            .iter()
            .map(|name| LogFollowClient::start(&cluster, name));
        let followers = try_join_all(followers).await?;
        process::touch(&gate)?;
        for follower in followers {
            assert_eq!(follower.read_to_end().await?, "first\nlast\n");
        }
        objects::wait_for_state(&client, "writer", Finished, TIMEOUT).await?;
        cluster.finish();
        Ok(())
    });
}

/// Opens a tunnel as an otherwise idle agent.
async fn open_tunnel(
    cluster: &TestCluster,
    ca: &ClusterCa,
    agent: &str,
) -> TestResult<TlsStream<TcpStream>> {
    let pair = certificates::issue_agent_cert(ca, agent)?;
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate().clone())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(pair.chain()?, pair.private_key()?)?;
    let tcp = TcpStream::connect(cluster.api_address("s1")).await?;
    let name = ServerName::try_from("localhost")?;
    let mut tls = TlsConnector::from(Arc::new(config))
        .connect(name, tcp)
        .await?;
    let request = format!(
        "GET /apis/stoa.dev/v1/agents/{agent}/line HTTP/1.1\r\nHost: x\r\n\
         Connection: Upgrade\r\nUpgrade: stoa-line\r\n\r\n"
    );
    tls.write_all(request.as_bytes()).await?;
    tls.flush().await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(tls.read_u8().await?);
    }
    let agreed = head.starts_with(b"HTTP/1.1 101 ");
    error::ensure(agreed, || String::from_utf8_lossy(&head).into_owned())?;
    Ok(tls)
}

#[test]
fn a_thousand_tunnels_use_little_server_memory() {
    const TUNNELS: u64 = 1_000;
    host::run_test(async || {
        host::raise_open_file_limit();
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let ca = certificates::shared_ca(&cluster.pki_dir())?;
        let memory = || process::memory_kib(cluster.pid("s1")?, "RssAnon");
        let mut lines = Vec::new();
        let mut before = 0;
        for number in 0..TUNNELS + 100 {
            // Warm-up: the first tunnels allocate the shared state.
            if number == 100 {
                before = memory()?;
            }
            lines.push(open_tunnel(&cluster, &ca, &format!("m{number}")).await?);
        }
        let each = (memory()? - before) as f64 / TUNNELS as f64;
        println!("a waiting line takes {each:.1} KiB of a server's memory");
        assert!(each < 40.0, "{each} KiB");
        cluster.finish();
        Ok(())
    });
}
