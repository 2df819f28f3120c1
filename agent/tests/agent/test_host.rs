//! An in-process agent with its own runtime, which can be killed at any moment.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use rustls_pki_types::CertificateDer;
use serde_json::Value;
use stoa_agent::{AgentRunError, Handle, Options, Service};
use stoa_client::channel::ChannelFrame;
use stoa_client::edge::socket;
use stoa_runtime::edge::files::run::{RunClaim, RunDir};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::cgroups::TestCgroups;
use super::cluster::FakeCluster;
use super::supervisor::SUPERVISOR;
use super::wait;

/// A fake cluster, a data directory, and optionally a running agent.
pub(crate) struct TestHost {
    servers: Runtime,
    pub(crate) cluster: Arc<FakeCluster>,
    pub(crate) data: tempfile::TempDir,
    pub(crate) groups: TestCgroups,
    agent: Option<InProcessAgent>,
}

struct InProcessAgent {
    runtime: Runtime,
    handle: Handle,
    shutdown: CancellationToken,
    running: JoinHandle<Result<(), AgentRunError>>,
}

impl TestHost {
    pub(crate) fn new() -> Self {
        let servers = Runtime::new().unwrap();
        let cluster = servers.block_on(FakeCluster::start());
        let data = tempfile::tempdir().unwrap();
        let groups = TestCgroups::new(&data.path().file_name().unwrap().to_string_lossy());
        Self {
            servers,
            cluster,
            data,
            groups,
            agent: None,
        }
    }

    pub(crate) fn started() -> Self {
        let mut host = Self::new();
        host.start();
        host
    }

    pub(crate) fn start(&mut self) {
        self.start_with(|_| {});
    }

    pub(crate) fn start_with(&mut self, change: impl FnOnce(&mut Options)) {
        let mut options = Options {
            name: "a1".to_owned(),
            data_dir: self.data.path().to_path_buf(),
            servers: vec![
                "https://127.0.0.1:1".to_owned(),
                format!("https://{}", self.cluster.address),
            ],
            token: Some(self.cluster.token()),
            listen: "127.0.0.1:0".parse().unwrap(),
            supervisor: vec![SUPERVISOR.to_owned(), "supervise".to_owned()],
            heartbeat_ms: 50,
            cgroup_root: self.groups.name.clone().into(),
            ..Options::default()
        };
        change(&mut options);
        let runtime = Runtime::new().unwrap();
        let shutdown = CancellationToken::new();
        // The lock of a killed agent is released a moment later.
        let (service, handle) = wait::until(|| {
            runtime
                .block_on(Service::start(options.clone()))
                .map_err(|e| e.to_string())
        });
        let running = runtime.spawn(service.run(shutdown.clone()));
        self.agent = Some(InProcessAgent {
            runtime,
            handle,
            shutdown,
            running,
        });
    }

    /// Stops the agent abruptly, like SIGKILL.
    pub(crate) fn kill(&mut self) {
        let agent = self.agent.take().unwrap();
        agent.runtime.shutdown_timeout(Duration::from_secs(10));
    }

    /// Stops the agent gracefully, like SIGTERM.
    pub(crate) fn stop(&mut self) {
        let InProcessAgent {
            runtime,
            shutdown,
            running,
            ..
        } = self.agent.take().unwrap();
        shutdown.cancel();
        runtime.block_on(running).unwrap().unwrap();
    }

    pub(crate) fn run_dir(&self, name: &str, attempt: u32) -> PathBuf {
        self.data
            .path()
            .join("tasks")
            .join(format!("{}.{attempt}", self.cluster.uid(name)))
    }

    /// Returns the records of a task's first run.
    pub(crate) fn records(&self, name: &str) -> RunDir {
        RunDir::new(self.run_dir(name, 0))
    }

    /// Returns the path at which the agent serves the log of a run.
    pub(crate) fn log_path(&self, name: &str, attempt: u32) -> String {
        format!("/v1/tasks/{}/{attempt}/log", self.cluster.uid(name))
    }

    pub(crate) fn sandbox(&self, name: &str, attempt: u32) -> PathBuf {
        self.data
            .path()
            .join("sandboxes")
            .join(format!("{}.{attempt}", self.cluster.uid(name)))
    }

    /// Waits until the task is stored in this state, and returns its status.
    pub(crate) fn until_state(&self, name: &str, state: &str) -> Value {
        wait::until(|| {
            let status = self.cluster.task(name)["status"].clone();
            if status["state"] == state {
                Ok(status)
            } else {
                Err(format!("{name}: {status}"))
            }
        })
    }

    /// Waits until a condition of the Agent has this status.
    pub(crate) fn until_condition(&self, kind: &str, status: &str) {
        wait::until(|| {
            let agent = self.cluster.agent().unwrap_or_default();
            let mut all = agent["status"]["conditions"]
                .as_array()
                .into_iter()
                .flatten();
            let is_set = all.any(|one| one["type"] == kind && one["status"] == status);
            is_set.then_some(()).ok_or_else(|| agent.to_string())
        });
    }

    /// Simulates `stoa auth rotate-ca --finish --force`.
    pub(crate) fn replace_ca(&mut self) {
        self.cluster = self.servers.block_on(self.cluster.with_new_ca());
    }

    /// Adds a server to the cluster.
    pub(crate) fn add_server(&self) {
        self.servers.block_on(self.cluster.add_server());
    }

    /// Returns the certificate that the agent's endpoint presents.
    pub(crate) fn endpoint_certificate(&self) -> CertificateDer<'static> {
        let handle = self.agent.as_ref().unwrap().handle.clone();
        self.servers.block_on(async {
            let stream = connect(&self.cluster, handle.address(), "stoa:servers").await;
            stream.get_ref().1.peer_certificates().unwrap()[0].clone()
        })
    }

    /// Sends a request to the agent's endpoint with a client certificate of this organisation.
    pub(crate) fn get(&self, organisation: &str, path: &str) -> (u16, String) {
        let handle = self.agent.as_ref().unwrap().handle.clone();
        self.servers
            .block_on(get(&self.cluster, handle.address(), organisation, path))
    }

    /// Opens a stream of a task, sends `input`, and returns what arrives on each
    /// channel until the agent closes the stream.
    pub(crate) fn stream(
        &self,
        name: &str,
        (request, protocol): (&str, &str),
        input: &[ChannelFrame],
    ) -> [String; 4] {
        let address = self.agent.as_ref().unwrap().handle.address();
        let path = format!("/v1/tasks/{}/0/{request}", self.cluster.uid(name));
        let exchange = async {
            let stream = TokioIo::new(connect(&self.cluster, address, "stoa:servers").await);
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(stream).await.unwrap();
            tokio::spawn(connection.with_upgrades());
            let send =
                move |request: http::Request<kube::client::Body>| sender.send_request(request);
            let client = kube::Client::new(tower::service_fn(send), "default");
            let opened = socket::dial_with_protocols(&client, &path, protocol).await;
            let (mut writer, mut reader) = opened.unwrap();
            for frame in input {
                writer.send_frame(frame).await.unwrap();
            }
            let mut channels = <[String; 4]>::default();
            while let Some(frame) = reader.recv_frame().await {
                let ChannelFrame::Data(channel, data) = frame else {
                    panic!("a kubelet closes no channel, and kube-rs fails if one is closed");
                };
                channels[usize::from(channel)] += &String::from_utf8_lossy(&data);
            }
            channels
        };
        let limited = async { tokio::time::timeout(wait::TIMEOUT, Box::pin(exchange)).await };
        self.servers.block_on(limited).unwrap()
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        if self.agent.is_some() {
            self.kill();
        }
        // The claims identify the supervisors of commands that are still running.
        for entry in std::fs::read_dir(self.data.path().join("tasks"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let run = RunDir::new(entry.path());
            if run.has_exit().unwrap_or(false) {
                continue;
            }
            let claim = run.read_claim().ok().flatten();
            let supervisor = claim
                .filter(RunClaim::names_supervisor)
                .map(|claim| claim.pid);
            let command = run.started().ok().flatten().map(|started| started.pid);
            for pid in supervisor.into_iter().chain(command) {
                let _gone = std::process::Command::new("kill")
                    .args(["-KILL", &pid.to_string()])
                    .output();
            }
        }
    }
}

async fn connect(cluster: &FakeCluster, address: &str, organisation: &str) -> TlsStream<TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(cluster.ca()).unwrap();
    let (chain, key) = cluster.issue(organisation);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    // The fake cluster puts this name in every certificate.
    connector
        .connect("stoa-server".try_into().unwrap(), stream)
        .await
        .unwrap()
}

async fn get(
    cluster: &FakeCluster,
    address: &str,
    organisation: &str,
    path: &str,
) -> (u16, String) {
    let stream = connect(cluster, address, organisation).await;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = http::Request::get(path)
        .header("host", address)
        .body(Empty::<Bytes>::new())
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (code, String::from_utf8(body.to_vec()).unwrap())
}
