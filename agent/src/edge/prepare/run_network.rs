//! Gives a run its network, the cluster's DNS, and the variables that hold its addresses.

use std::io;

use stoa_network::dns::ClusterDns;
use stoa_network::{rewrite_agent_endpoint, rewrite_container_ip};
use stoa_runtime::container_spec::{NetworkMode, PreparedResources, RunContainers};
use stoa_runtime::{RunId, RunSpec, StartBlocker};
use tokio::time::Instant;

use super::containers::ProgressFn;
use super::{PrepareProgress, RunPreparer};
use crate::edge::start_wait::{SLOW_AFTER, WAIT_MAX, wait_for};
use crate::volume::fill_addresses;

impl RunPreparer {
    /// Gives the run its network.
    ///
    /// # Errors
    /// The blocker is the host if the cluster network is slow or unavailable there.
    pub(super) async fn wait_for_network(
        &self,
        id: &RunId,
        spec: &RunSpec,
        resources: &mut PreparedResources,
        report: ProgressFn<'_>,
    ) -> Result<(), (StartBlocker, String)> {
        let mode = spec.container_spec.as_ref().map(|run| &run.network);
        let is_bridged = mode == Some(&NetworkMode::Bridge);
        let what = if is_bridged {
            "the set-up of its network, which needs a block of Pod addresses and the policies from the servers"
        } else {
            "the set-up of its network"
        };
        let begun = Instant::now();
        let on_slow = async { report(PrepareProgress::Message(format!("waiting for {what}"))) };
        let attached = Box::pin(self.attach_network(id, spec, resources));
        let message = match wait_for(attached, on_slow, WAIT_MAX).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(message)) => message,
            None => format!("waited {} s for {what}", WAIT_MAX.as_secs()),
        };

        // What is wrong with a task fails at once.
        if is_bridged && (begun.elapsed() >= SLOW_AFTER || self.networks.is_unavailable()) {
            Err((StartBlocker::Host, message))
        } else {
            Err((StartBlocker::HostSetup, message))
        }
    }

    async fn attach_network(
        &self,
        id: &RunId,
        spec: &RunSpec,
        resources: &mut PreparedResources,
    ) -> Result<(), String> {
        let Some(run) = &spec.container_spec else {
            return Ok(());
        };
        if run.network == NetworkMode::Host {
            resources.host_network_files = self.networks.write_host_network_files(id, run).await?;
        } else if resources.network.is_none() {
            resources.network = Some(self.networks.attach(id, run, &run.ports).await?);
        } else {
            // The run shares the network and the files of its parent.
            return Ok(());
        }
        if run.pod.is_none() && run.network != NetworkMode::Bridge {
            return Ok(());
        }
        let dns = self.services.admit_run(&spec.namespace, &run.network).await;
        if is_lent_agent(run)
            && let Some(own) = resources.network.as_ref()
        {
            let excluded = self.services.exclude_run(own.namespace.clone()).await;
            excluded.map_err(|error| format!("cannot block the cluster IPs: {error}"))?;
        }
        if !ClusterDns::is_used_by(run) {
            return Ok(());
        }
        let Some(dns) = dns else {
            return Ok(());
        };

        let written = self.networks.use_cluster_dns(id, run, &dns);
        written.map_err(|error| format!("cannot write the task's /etc/resolv.conf: {error}"))
    }

    /// Releases the network of a finished run. `spec` is `None` if it cannot be read.
    pub(super) async fn release_network(
        &self,
        id: &RunId,
        spec: Option<&RunSpec>,
    ) -> io::Result<()> {
        match spec.and_then(with_reusable_network) {
            Some(run) => self.networks.release_or_keep(id, run).await,
            None => self.networks.release(id).await,
        }
    }

    /// Fills the addresses of the run's network into the environments.
    pub(super) fn complete_env(&self, resources: &mut PreparedResources) {
        let network = resources.network.as_ref();
        if let Some(gateway) = network.and_then(|own| own.gateway) {
            let all = resources.env.values_mut();
            all.for_each(|env| rewrite_agent_endpoint(env, gateway));
        }
        let own = network.and_then(|own| own.address);
        if let Some(own) = own {
            let all = resources.env.values_mut();
            all.for_each(|env| rewrite_container_ip(env, own));
        }
        fill_addresses(&mut resources.env, &self.address.host(), own);
    }
}

/// Returns the containers of a finished run, if nothing has configured its network and no process is
/// left in it.
fn with_reusable_network(spec: &RunSpec) -> Option<&RunContainers> {
    let run = spec.container_spec.as_ref()?;
    if run.network != NetworkMode::Bridge || is_lent_agent(run) {
        return None;
    }
    // A Pod may have sysctls, and the tasks of a Mesos executor join its network.
    if run.pod.is_some() || run.mesos.is_some() {
        return None;
    }
    // Only a command that runs as its namespace's user is certain to have no capability.
    let has_image = run.containers.iter().any(|one| one.spec.image.is_some());
    if spec.namespace_user.is_none() || has_image {
        return None;
    }

    // The kernel removes only a cgroup without processes.
    let is_empty = !spec.cgroups.is_empty() && !spec.cgroups.iter().any(|group| group.exists());
    is_empty.then_some(run)
}

/// Whether the run is an agent of another cluster, whose tasks mean other Services by the same
/// cluster IPs. `stoa provision --lender` sets the variable.
fn is_lent_agent(run: &RunContainers) -> bool {
    let mut env = run
        .containers
        .iter()
        .flat_map(|one| one.spec.env.iter().flatten());
    env.any(|one| one.name == "STOA_BORROWED" && one.value.as_deref() == Some("true"))
}
