//! The checks of `stoa doctor`. They run concurrently, each with a timeout, and change nothing.

mod host;
mod peers;
mod ports;
mod servers;

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::finding::FindingLevel::Failed;
use crate::finding::HostFinding;

/// Timeout of one check. It lets a resolver try its second name server.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The remedy of a check that needs permissions.
const RUN_AS_ROOT: &str = "run `stoa doctor` as root";

/// What the server and the agent of a host are configured to use.
#[derive(Clone, Debug, Default)]
pub struct DoctorPlan {
    /// The agent's data directory.
    pub agent_dir: Option<PathBuf>,
    /// The server's data directory.
    pub server_dir: Option<PathBuf>,
    /// The agent's `--keep-free`.
    pub keep_free_bytes: Option<u64>,
    /// The flag and the `host:port` of each TCP listener.
    pub listeners: Vec<(&'static str, String)>,
    /// Whether the agent is part of the cluster network.
    pub has_cluster_network: bool,
    /// Whether the agent may create a VXLAN device.
    pub has_vxlan: bool,
    /// The agent's `--no-firewall-rules`.
    pub no_firewall_rules: bool,
    /// The URLs of the API servers.
    pub servers: Vec<String>,
    /// The `host:port` of the replicas that the server first connects to.
    pub replicas: Vec<String>,
}

impl DoctorPlan {
    /// Makes all checks, in at most three times the timeout of one.
    pub fn check(self) -> BoxFuture<'static, Vec<HostFinding>> {
        let mut checks = vec![
            blocking("kernel", host::kernel),
            blocking("kernel", host::selinux),
            blocking("cgroups", host::cgroups),
            blocking("network", move || host::network(!self.no_firewall_rules)),
        ];
        for (flag, address) in self.listeners.clone() {
            checks.push(blocking("ports", move || vec![ports::tcp(flag, &address)]));
        }
        if self.has_vxlan {
            checks.push(blocking("ports", || vec![ports::vxlan()]));
        }
        let keep_free = self
            .keep_free_bytes
            .unwrap_or(crate::Options::default().keep_free_bytes);
        for dir in [self.server_dir.clone(), self.agent_dir.clone()]
            .into_iter()
            .flatten()
        {
            checks.push(blocking("disk", move || vec![host::disk(&dir, keep_free)]));
        }
        if let Some(dir) = self.agent_dir.clone() {
            checks.push(blocking("disk", move || host::noexec(&dir)));
        }
        checks.push(blocking("disk", host::volume_tools));
        checks.push(blocking("clock", || vec![host::clock()]));
        checks.push(self.check_cluster().boxed());
        join_all(checks).map(|findings| findings.concat()).boxed()
    }

    async fn check_cluster(self) -> Vec<HostFinding> {
        let replicas = join_all(self.replicas.iter().cloned().map(servers::check_replica));
        let ((mut findings, ready), replicas) =
            tokio::join!(servers::check(&self.servers), replicas);
        findings.extend(replicas);
        findings.extend(peers::check(&self, &ready).await);
        findings
    }
}

/// Runs a check that can hang, for example on a network file system.
fn blocking(
    topic: &'static str,
    check: impl FnOnce() -> Vec<HostFinding> + Send + 'static,
) -> BoxFuture<'static, Vec<HostFinding>> {
    Box::pin(async move {
        let remedy = "look for a disk, mount or name server that does not respond";
        match timeout(CHECK_TIMEOUT, spawn_blocking(check)).await {
            Ok(Ok(findings)) => findings,
            Ok(Err(_)) | Err(_) => vec![Failed.finding(topic, "the check did not finish", remedy)],
        }
    })
}
