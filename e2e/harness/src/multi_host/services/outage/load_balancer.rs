//! HAProxy as the cluster's one address. It runs on the bridge between the hosts, as the test does.

use std::path::PathBuf;

use kube::Client;

use super::poll;
use crate::haproxy::{Haproxy, HaproxyBackend, HaproxyOptions};
use crate::multi_host::cluster::MultiHostCluster;
use crate::multi_host::services::STEP_TIMEOUT;
use crate::nemesis::TestNetwork;
use crate::{TestResult, connect, error, process, wait};

const API_PORT: u16 = 7443;
const MESOS_PORT: u16 = 5050;

/// The address is [`TestNetwork::BRIDGE_IP`].
pub(super) const SERVER_FLAGS: &[&str] =
    &["--load-balancer=10.77.0.1", "--mesos-listen=0.0.0.0:5050"];

pub(super) fn url() -> String {
    format!("https://{}:{API_PORT}", TestNetwork::BRIDGE_IP)
}

pub(super) fn mesos_address() -> String {
    format!("{}:{MESOS_PORT}", TestNetwork::BRIDGE_IP)
}

#[derive(Debug)]
pub(super) struct ApiLoadBalancer {
    haproxy: Haproxy,
    /// The administrator's credentials. They outlive the server that wrote them.
    kubeconfig: PathBuf,
}

impl ApiLoadBalancer {
    /// Starts HAProxy, and waits until a server responds through it.
    pub(super) async fn start(cluster: &MultiHostCluster, servers: &[&str]) -> TestResult<Self> {
        let haproxy = Haproxy::start(HaproxyOptions {
            dir: cluster.shared_path("logs"),
            api: format!("{}:{API_PORT}", TestNetwork::BRIDGE_IP),
            mesos: Some(mesos_address()),
            backends: backends(cluster, servers)?,
            ..HaproxyOptions::default()
        })?;
        let kubeconfig = cluster.kubeconfig("s1");
        let balancer = Self {
            haproxy,
            kubeconfig,
        };
        poll("HAProxy", STEP_TIMEOUT, async || {
            connect::get_text(&balancer.client().await?, "/readyz").await
        })
        .await?;
        Ok(balancer)
    }

    /// Reloads HAProxy with these servers, and waits for its new process.
    pub(super) async fn set_servers(
        &mut self,
        cluster: &MultiHostCluster,
        servers: &[&str],
    ) -> TestResult<()> {
        let log = cluster.shared_path("logs").join("haproxy.log");
        let loads =
            || std::fs::read_to_string(&log).map(|it| it.matches("Loading success").count());
        let before = loads()?;
        self.haproxy.set_backends(backends(cluster, servers)?)?;
        wait::until("HAProxy to reload", STEP_TIMEOUT, async || {
            error::ensure(loads()? > before, || process::tail(&log, 5))
        })
        .await
    }

    /// Returns an admin client that knows only the load balancer.
    pub(super) async fn client(&self) -> TestResult<Client> {
        connect::at_url(&self.kubeconfig, &url()).await
    }
}

fn backends(cluster: &MultiHostCluster, servers: &[&str]) -> TestResult<Vec<HaproxyBackend>> {
    let backend = |name: &&str| {
        Ok(HaproxyBackend {
            name: (*name).to_owned(),
            api: cluster.address(name, API_PORT)?,
            mesos: Some(cluster.address(name, MESOS_PORT)?),
        })
    };
    servers.iter().map(backend).collect()
}
