//! Runs kube-apiserver and etcd as a baseline in the same benchmark run.
//!
//! The flags match those of the recorded results in `table.rs` (RBAC, TLS, no priority and
//! fairness, high in-flight limits), except that clients authenticate with a certificate instead of
//! a token.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;
use stoa_apiserver::pki::{CertSubject, ClusterCa};
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{TestResult, command, host, wait};

use super::client::{self, BenchDialer, BenchRequest};
use crate::etcd::EtcdCluster;

/// Start-up timeout. kube-apiserver first writes its bootstrap objects.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Paths of the baseline binaries.
#[derive(Clone, Debug)]
pub struct KubeBinaries {
    /// kube-apiserver.
    pub apiserver: PathBuf,
    /// etcd.
    pub etcd: PathBuf,
}

/// A running kube-apiserver and its etcd members. Dropping it kills them.
pub(super) struct KubeApiServer {
    server: TestProcess,
    etcd: EtcdCluster,
    address: String,
    _dir: tempfile::TempDir,
}

impl KubeBinaries {
    /// Returns the versions of both binaries.
    ///
    /// # Errors
    /// Fails if either cannot be run.
    pub async fn versions(&self) -> TestResult<String> {
        let dir = std::env::temp_dir();
        let output = command::run(&self.apiserver, &["--version"], &[], &dir, "").await?;
        let etcd = crate::etcd::version(&self.etcd).await?;
        Ok(format!("kube-apiserver {}, {etcd}", output.ok()?.trim()))
    }
}

impl KubeApiServer {
    /// Starts one server on `members` etcd members, with all data under `root`, and waits until it
    /// is ready.
    ///
    /// Also returns a dialer with admin credentials.
    pub(super) async fn start(
        binaries: &KubeBinaries,
        members: usize,
        root: &Path,
    ) -> TestResult<(Self, BenchDialer)> {
        let dir = tempfile::tempdir_in(root)?;
        let etcd = EtcdCluster::start(&binaries.etcd, members, dir.path()).await?;
        let now_s = client::now_s()?;
        let ca = ClusterCa::create(now_s)?;
        ca.save(dir.path())?;
        let subject = CertSubject::Server("kube".to_owned());
        let pair = ca.issue(&subject, &["127.0.0.1".to_owned()], now_s)?;
        pair.save(dir.path(), "server")?;
        let port = host::free_port()?;
        let mut server = TestProcess::start(ProcessSpec {
            program: binaries.apiserver.clone(),
            args: arguments(dir.path(), port, etcd.addrs()),
            log: dir.path().join("kube-apiserver.log"),
        })?;
        let address = format!("127.0.0.1:{port}");
        let dialer = BenchDialer::from_ca(&ca, &CertSubject::Admin, now_s)?;
        wait::until("kube-apiserver to be ready", READY_TIMEOUT, async || {
            server.ensure_alive()?;
            let connection = dialer.dial(&address).await?;
            connection
                .call(BenchRequest::get("/readyz".to_owned()), StatusCode::OK)
                .await
        })
        .await?;
        let kube = Self {
            server,
            etcd,
            address,
            _dir: dir,
        };
        Ok((kube, dialer))
    }

    /// Returns the server's `host:port`.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the PIDs of the server and of etcd.
    pub(super) fn pids(&self) -> Vec<u32> {
        let mut pids = self.etcd.pids();
        pids.extend(self.server.pid());
        pids
    }

    /// Returns an error if the server has exited.
    pub(super) fn ensure_alive(&mut self) -> TestResult<()> {
        self.server.ensure_alive()
    }

    pub(super) async fn stop(mut self) -> TestResult<()> {
        // A graceful shutdown waits a minute for watches, and there is no data to preserve.
        self.server.kill().await?;
        self.etcd.stop().await
    }
}

fn arguments(dir: &Path, port: u16, etcd: &[SocketAddr]) -> Vec<OsString> {
    let members: Vec<_> = etcd.iter().map(|addr| format!("http://{addr}")).collect();
    let flags = [
        ("--bind-address", "127.0.0.1".to_owned()),
        // Without this, it needs a default route.
        ("--advertise-address", "127.0.0.1".to_owned()),
        ("--secure-port", port.to_string()),
        ("--etcd-servers", members.join(",")),
        ("--authorization-mode", "RBAC".to_owned()),
        ("--enable-priority-and-fairness", "false".to_owned()),
        ("--max-requests-inflight", "4000".to_owned()),
        ("--max-mutating-requests-inflight", "2000".to_owned()),
        (
            "--disable-admission-plugins",
            "ServiceAccount,TaintNodesByCondition".to_owned(),
        ),
        ("--service-account-issuer", "https://localhost".to_owned()),
        ("--service-cluster-ip-range", "10.96.0.0/16".to_owned()),
        ("--endpoint-reconciler-type", "none".to_owned()),
    ];
    let files = [
        ("--client-ca-file", "ca.crt"),
        ("--tls-cert-file", "server.crt"),
        ("--tls-private-key-file", "server.key"),
        // Any key would do: there are no service accounts.
        ("--service-account-key-file", "server.crt"),
        ("--service-account-signing-key-file", "server.key"),
    ];
    let flags = flags.map(|(flag, value)| (flag, OsString::from(value)));
    let files = files.map(|(flag, file)| (flag, dir.join(file).into_os_string()));
    let join = |(flag, value): (&str, OsString)| {
        let mut join = OsString::from(flag);
        join.push("=");
        join.push(value);
        join
    };
    flags.into_iter().chain(files).map(join).collect()
}
