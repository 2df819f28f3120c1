//! Writes the `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf` that are mounted into a run.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::{fs, io};

use stoa_manifests::kinds::{MesosContainer, PodSettings};
use stoa_runtime::RunId;
use stoa_runtime::container_spec::{RunContainers, RunNetwork};
use stoa_runtime::edge::kernel::host;

use super::NetworkManager;
use super::network_dir::NetworkDir;
use crate::dns;
use crate::dns::{ClusterDns, Dns};

/// The upstream DNS servers of systemd-resolved, if the host runs it.
const UPSTREAM_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";

const HOSTS: &str = "/etc/hosts";
const HOSTNAME: &str = "/etc/hostname";
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The settings of a run with its own network that determine the content of its files.
pub(super) struct EtcFiles {
    hostname: String,
    pod: Option<Box<PodSettings>>,
    mesos: Box<MesosContainer>,
}

impl EtcFiles {
    pub(super) fn new(id: &RunId, run: &RunContainers) -> Self {
        Self {
            hostname: run.hostname.clone().unwrap_or_else(|| id.uid().to_owned()),
            pod: run.pod.clone(),
            mesos: run.mesos.clone().unwrap_or_default(),
        }
    }

    /// Writes the files, and returns a description of the run's network. `cni` holds the DNS
    /// settings of the network's plugins.
    pub(super) fn write(
        &self,
        dir: &NetworkDir,
        address: Option<IpAddr>,
        cni: &Dns,
    ) -> io::Result<RunNetwork> {
        let Self {
            hostname,
            pod,
            mesos,
        } = self;
        let upstream = fs::read_to_string(UPSTREAM_RESOLV_CONF).ok();
        let reachable = dns::resolv_conf(&read(RESOLV_CONF), upstream.as_deref());
        let resolv_conf = cni.override_resolv_conf(&reachable);
        let (hosts, resolv_conf) = match pod {
            Some(pod) => (
                dns::pod_hosts(pod, hostname, address),
                dns::pod_resolv_conf(pod, &resolv_conf),
            ),
            None => (
                dns::mesos_hosts(mesos, &dns::hosts(hostname, address)),
                dns::mesos_resolv_conf(mesos, &resolv_conf),
            ),
        };
        let files = [
            (HOSTS, hosts),
            (HOSTNAME, format!("{hostname}\n")),
            (RESOLV_CONF, resolv_conf),
        ];
        Ok(RunNetwork {
            namespace: dir.namespace(),
            address,
            gateway: None,
            files: dir.write_files(&files)?,
        })
    }
}

/// Returns true if a run on the host network needs files of its own. Host processes use the host's
/// files unless the Pod changes them, because a mount needs root.
pub(super) fn needs_host_network_files(run: &RunContainers) -> bool {
    let Some(pod) = &run.pod else {
        return run.mesos.as_ref().is_some_and(|own| {
            let changes_dns = !own.nameservers.is_empty() || !own.search_domains.is_empty();
            !own.extra_hosts.is_empty() || changes_dns
        });
    };
    let has_image = run.containers.iter().any(|one| one.spec.image.is_some());
    let changes_dns = pod.dns_config.is_some() || ClusterDns::is_used_by(run);
    has_image || !pod.host_aliases.is_empty() || changes_dns
}

/// Writes the files of a run on the host network.
pub(super) fn write_for_host_network(
    dir: &NetworkDir,
    run: &RunContainers,
) -> io::Result<BTreeMap<String, PathBuf>> {
    let hosts = read(HOSTS);
    let resolv_conf = read(RESOLV_CONF);
    let (hosts, resolv_conf) = match (&run.pod, &run.mesos) {
        (Some(pod), _) => (
            dns::host_network_hosts(pod, &hosts),
            dns::pod_resolv_conf(pod, &resolv_conf),
        ),
        (None, Some(mesos)) => (
            dns::mesos_hosts(mesos, &hosts),
            dns::mesos_resolv_conf(mesos, &resolv_conf),
        ),
        (None, None) => (hosts, resolv_conf),
    };
    dir.create()?;
    dir.write_files(&[
        (HOSTS, hosts),
        (HOSTNAME, format!("{}\n", host::hostname())),
        (RESOLV_CONF, resolv_conf),
    ])
}

impl NetworkManager {
    /// Replaces the `/etc/resolv.conf` of a run that has not started with that of the cluster's DNS.
    pub fn use_cluster_dns(
        &self,
        id: &RunId,
        run: &RunContainers,
        cluster: &ClusterDns,
    ) -> io::Result<()> {
        let mut text = cluster.resolv_conf(&read(RESOLV_CONF));
        if let Some(pod) = &run.pod {
            text = dns::pod_resolv_conf(pod, &text);
        } else if let Some(mesos) = &run.mesos {
            text = dns::mesos_resolv_conf(mesos, &text);
        }
        let dir = self.inner.network_dir(id);
        dir.write_files(&[(RESOLV_CONF, text)]).map(drop)
    }
}

/// Reads a file of the host. A missing file counts as empty.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn host_processes_get_own_files_only_if_the_pod_changes_them() {
        let run = |image: Option<&str>, pod| {
            let containers = json!([{"role": "main", "container": {"name": "a", "image": image}}]);
            serde_json::from_value(json!({"members": containers, "pod": pod})).unwrap()
        };
        let aliases = json!({"uid": "u", "hostAliases": [{"ip": "10.0.0.9", "hostnames": ["a"]}]});
        assert!(!needs_host_network_files(&run(Some("app"), json!(null))));
        assert!(needs_host_network_files(&run(
            Some("app"),
            json!({"uid": "u"})
        )));
        assert!(!needs_host_network_files(&run(None, json!({"uid": "u"}))));
        let root = tempfile::tempdir().unwrap();
        let changed = run(None, aliases);
        let dir = NetworkDir(root.path().join("u.0"));
        assert!(needs_host_network_files(&changed));
        let files = write_for_host_network(&dir, &changed).unwrap();
        let hosts = fs::read_to_string(&files[HOSTS]).unwrap();
        assert!(hosts.contains(&read(HOSTS)) && hosts.ends_with("\n10.0.0.9\ta\n"));
    }
}
