//! Finds a cluster's own processes and sums the anonymous part of their proportional set size (PSS),
//! which counts a page that several of them share only once. Mapped files, the programs in containers
//! and Kubernetes' sandbox containers count on neither side.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use stoa_harness::{TestResult, error};

const KUBERNETES_CONTROL_PLANE: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// Prefixes of program names. `containerd` includes its shims, which supervise the containers.
const KUBERNETES_NODE: [&str; 4] = ["kubelet", "containerd", "crio", "conmon"];

/// How to recognise the processes of a cluster.
#[derive(Debug)]
pub(super) enum ClusterProcesses {
    /// Those that run the server's program: the agent, its fork server and the supervisors.
    Stoa {
        server: u32,
        /// Processes that existed before the cluster.
        others: BTreeSet<u32>,
    },
    /// Those in this network namespace that run one of Kubernetes' programs.
    Kubernetes,
}

/// The anonymous PSS of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterMemory {
    pub(super) node_mb: f64,
    pub(super) control_plane_mb: f64,
}

#[derive(Clone, Copy, Debug)]
enum ProcessRole {
    Node,
    ControlPlane,
}

impl ClusterProcesses {
    /// Measures the processes that run now.
    pub(super) fn memory(&self) -> TestResult<ClusterMemory> {
        let mut memory = ClusterMemory::default();
        for pid in all_pids()? {
            let sum = match self.role(pid) {
                Some(ProcessRole::Node) => &mut memory.node_mb,
                Some(ProcessRole::ControlPlane) => &mut memory.control_plane_mb,
                None => continue,
            };
            // A process that has just exited uses no memory.
            let smaps = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
            *sum += f64::from(parse_pss_kib(&smaps).unwrap_or(0)) * 1_024.0 / 1_000_000.0;
        }
        error::ensure(
            memory.node_mb > 0.0 && memory.control_plane_mb > 0.0,
            || {
                "cannot find the cluster's processes: run as root, on its host and in its network namespace".into()
            },
        )?;
        Ok(memory)
    }

    fn role(&self, pid: u32) -> Option<ProcessRole> {
        let program = link(pid, "exe")?;
        match self {
            Self::Stoa { server, .. } if pid == *server => Some(ProcessRole::ControlPlane),
            Self::Stoa { server, others } => {
                let is_ours = !others.contains(&pid) && program == link(*server, "exe")?;
                is_ours.then_some(ProcessRole::Node)
            }
            Self::Kubernetes if link(pid, "ns/net") != link(std::process::id(), "ns/net") => None,
            Self::Kubernetes => {
                let name = program.file_name()?.to_str()?;
                let is_node = KUBERNETES_NODE
                    .iter()
                    .any(|prefix| name.starts_with(prefix));
                let control_plane = KUBERNETES_CONTROL_PLANE
                    .contains(&name)
                    .then_some(ProcessRole::ControlPlane);
                control_plane.or(is_node.then_some(ProcessRole::Node))
            }
        }
    }
}

/// Returns the PIDs of all processes.
pub(super) fn all_pids() -> TestResult<BTreeSet<u32>> {
    let names = fs::read_dir("/proc")?
        .flatten()
        .map(|entry| entry.file_name());
    Ok(names
        .filter_map(|name| name.to_str()?.parse().ok())
        .collect())
}

fn link(pid: u32, name: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/{name}")).ok()
}

fn parse_pss_kib(smaps: &str) -> Option<u32> {
    let text = smaps
        .lines()
        .find_map(|line| line.strip_prefix("Pss_Anon:"))?;
    text.trim().strip_suffix(" kB")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_anonymous_pss_is_read() {
        let text = "00-ff ---p 0 00:00 0 [rollup]\nRss:  900 kB\nPss:  310 kB\nPss_Anon:  20 kB\n";
        assert_eq!(parse_pss_kib(text), Some(20));
    }
}
