//! The options of an agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use stoa_client::edge::join::server_host_port;
use stoa_image::sources::RegistryOptions;
use stoa_manifests::kinds::Reserved;
use stoa_manifests::resources::Resources;
use stoa_network::NetworkOptions;
use stoa_runtime::LogRotation;
use stoa_services::{DnsConfig, IngressConfig};

/// The options of an agent.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the Agent object.
    pub name: String,
    /// The directory for the agent's key, runs and sandboxes. Only one agent may use it at a time.
    pub data_dir: PathBuf,
    /// The servers, each as `https://host:port`.
    pub servers: Vec<String>,
    /// Join token; needed for the first start, and to replace a certificate that has expired.
    pub token: Option<String>,
    /// Resources to offer instead of the detected ones. Resources not listed here are detected.
    pub resources: Option<Resources>,
    /// Whether to offer the detected GPUs, unless `resources` sets another number.
    pub find_gpus: bool,
    /// Attributes for constraints, e.g. `rack: r1`.
    pub attributes: BTreeMap<String, String>,
    /// Static reservations for pools.
    pub reserved: Vec<Reserved>,
    /// Where the agent's HTTPS endpoint listens. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The `host` or `host:port` at which servers reach the agent's HTTPS endpoint. Defaults to the
    /// listening address, or to the hostname if other hosts cannot use that address.
    pub advertise: Option<String>,
    /// Where monitoring systems find the kubelet's pages.
    pub kubelet_listen: KubeletListen,
    /// Where the built-in Ingress listens for HTTP.
    pub ingress_http: Option<SocketAddr>,
    /// Where the built-in Ingress listens for HTTPS.
    pub ingress_https: Option<SocketAddr>,
    /// Further settings of the Ingress.
    pub ingress: IngressConfig,
    /// Further settings of DNS.
    pub dns: DnsConfig,
    /// The program and arguments that run [`crate::standby`]. If there are none, DNS and the Ingress stop
    /// while the agent restarts.
    pub standby: Vec<String>,
    /// The program and arguments that run [`crate::supervise`].
    pub supervisor: Vec<String>,
    /// The heartbeat interval. If the agent's server is partitioned from the other servers, the
    /// agent notices at its next heartbeat.
    pub heartbeat_ms: u64,
    /// How long a run's files are kept after its task is deleted.
    pub retention_ms: u64,
    /// How much of a task's output is kept.
    pub log_rotation: LogRotation,
    /// Whether the logs of Pods are written to `/var/log/pods` even if no task mounts that.
    pub export_pod_logs: bool,
    /// Disk space to keep free, capped at a tenth of the disk. While less space is free, the agent
    /// accepts no new tasks.
    pub keep_free_bytes: u64,
    /// Timeout of a call to a CSI plugin.
    pub csi_timeout: Duration,
    /// Settings for image registries.
    pub registries: RegistryOptions,
    /// Settings for tasks with their own network namespace.
    pub networks: NetworkOptions,
    /// Maximum number of processes and threads per task.
    pub pids_max: u64,
    /// The parent cgroup of the agent's cgroups, relative to each controller's mount point. Empty
    /// means the root cgroup, or on cgroup v2 the subtree that is delegated to the agent.
    pub cgroup_root: PathBuf,
    /// Whether to stop all tasks on shutdown. If false, tasks outlive the agent, as an upgrade
    /// requires.
    pub kill_tasks_on_exit: bool,
    /// The longest grace period of tasks that stop because the agent exits.
    pub exit_grace_max: Duration,
    /// A directory that containers do not see when they mount one of its parents.
    pub hidden_dir: Option<PathBuf>,
    /// Whether the agent is itself a task of another cluster. It then keeps its cgroups within its
    /// own, and routes no Services, because it may share the network of the lender's host.
    pub is_borrowed: bool,
    /// If set, the agent offers as revocable the CPUs that runs have left idle for this long.
    pub oversubscription_window: Option<Duration>,
}

/// Where an agent serves the kubelet's pages, besides its own port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeletListen {
    /// On port 10250, if other hosts can reach it and no `kubelet-port-closed` is in its directory.
    Default,
    /// At this address.
    At(SocketAddr),
    /// Nowhere.
    Never,
}

/// `stoa agent`'s port.
const DEFAULT_PORT: u16 = 5051;

impl Default for Options {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: PathBuf::new(),
            servers: Vec::new(),
            token: None,
            resources: None,
            find_gpus: true,
            attributes: BTreeMap::new(),
            reserved: Vec::new(),
            listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)),
            advertise: None,
            kubelet_listen: KubeletListen::Never,
            ingress_http: None,
            ingress_https: None,
            ingress: IngressConfig::default(),
            dns: DnsConfig::default(),
            standby: Vec::new(),
            supervisor: Vec::new(),
            heartbeat_ms: 4_000,
            retention_ms: 3_600_000,
            log_rotation: LogRotation::default(),
            export_pod_logs: false,
            keep_free_bytes: 1 << 30,
            csi_timeout: Duration::from_secs(120),
            registries: RegistryOptions::default(),
            networks: NetworkOptions::default(),
            pids_max: 4_096,
            cgroup_root: PathBuf::new(),
            kill_tasks_on_exit: false,
            // Container runtimes allow ten seconds.
            exit_grace_max: Duration::from_secs(8),
            hidden_dir: None,
            is_borrowed: false,
            oversubscription_window: None,
        }
    }
}

/// Returns the `host:port` to advertise, from the `advertise` option and the listening address.
/// Frameworks treat the advertised host as the agent's hostname, so a loopback address is only
/// advertised if the cluster cannot have other hosts. Servers connect through the agent's tunnels.
pub(crate) fn advertised_address(
    advertise: Option<&str>,
    bound: SocketAddr,
    hostname: &str,
    may_have_peers: bool,
) -> String {
    let port = bound.port();
    // Whether the whole cluster can reach the address that the agent listens on.
    let is_reachable = !bound.ip().is_loopback() || !may_have_peers;
    match advertise {
        Some(address) if address.parse::<SocketAddr>().is_ok() => address.to_owned(),
        Some(address) => match address.rsplit_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() && !host.contains(':') => {
                address.to_owned()
            }
            Some(_) if !address.starts_with('[') => format!("[{address}]:{port}"),
            Some(_) | None => format!("{address}:{port}"),
        },
        None if bound.ip().is_unspecified() || !is_reachable => format!("{hostname}:{port}"),
        None => bound.to_string(),
    }
}

/// Whether the URL points at this host's loopback.
pub(crate) fn is_loopback(url: &str) -> bool {
    let address = server_host_port(url);
    let host = address.rsplit_once(':').map_or("", |(host, _port)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_is_derived_from_the_options() {
        let table = [
            (None, "127.0.0.1:9", "127.0.0.1:9"),
            (None, "0.0.0.0:9", "here:9"),
            (Some("10.0.0.1"), "0.0.0.0:9", "10.0.0.1:9"),
            (Some("node.lan:80"), "0.0.0.0:9", "node.lan:80"),
            (Some("10.0.0.1:80"), "0.0.0.0:9", "10.0.0.1:80"),
            (Some("fe80::1"), "[::]:9", "[fe80::1]:9"),
            (Some("[fe80::1]"), "[::]:9", "[fe80::1]:9"),
            (Some("[fe80::1]:80"), "[::]:9", "[fe80::1]:80"),
        ];
        for (advertise, bound, wanted) in table {
            let address = advertised_address(advertise, bound.parse().unwrap(), "here", false);
            assert_eq!(address, wanted, "{advertise:?} {bound}");
        }
    }

    #[test]
    fn a_loopback_address_is_only_for_local_servers() {
        for (servers, bound, wanted) in [
            ("https://127.0.0.1:7443", "127.0.0.1:9", "127.0.0.1:9"),
            ("https://localhost https://[::1]:1", "[::1]:9", "[::1]:9"),
            (
                "https://127.0.0.1:1 https://10.0.0.1:1",
                "127.0.0.1:9",
                "here:9",
            ),
            ("https://s1.lan:7443", "127.0.0.1:9", "here:9"),
            ("https://s1.lan:7443", "10.0.0.7:9", "10.0.0.7:9"),
        ] {
            let may_have_peers = !servers.split(' ').all(is_loopback);
            let address = advertised_address(None, bound.parse().unwrap(), "here", may_have_peers);
            assert_eq!(address, wanted, "{servers} {bound}");
        }
    }
}
