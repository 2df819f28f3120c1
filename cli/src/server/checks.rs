//! The ports, disk and peers of a server, for `stoa doctor`.

use super::Args;
use crate::exit::CliResult;
use crate::initial_cluster::parse_initial_cluster;

impl Args {
    /// Adds what this server uses to the checks of `stoa doctor`.
    pub(crate) fn add_checks(self, plan: &mut stoa_agent::DoctorPlan) -> CliResult {
        // A server that has started must be ready. A connection to 0.0.0.0 reaches this host.
        if self.data_dir.join("store").exists() {
            plan.servers.push(format!("https://{}", self.listen));
        }
        plan.server_dir = Some(self.data_dir);
        for (flag, address) in [
            ("server --listen", Some(self.listen)),
            ("server --peer-listen", Some(self.peer_listen)),
            ("server --console-listen", self.console_listen),
            ("server --mesos-listen", self.mesos_listen),
            ("server --mesos-zk-listen", self.mesos_zk_listen),
        ] {
            plan.listeners
                .extend(address.map(|address| (flag, address)));
        }
        plan.replicas.extend(
            self.join
                .as_deref()
                .map(stoa_client::edge::join::server_host_port),
        );
        if !self.initial_cluster.is_empty() {
            let members = parse_initial_cluster(&self.initial_cluster, &self.name)?;
            let others = members.into_iter().filter(|(name, _)| *name != self.name);
            plan.replicas.extend(others.map(|(_, address)| address));
        }
        Ok(())
    }
}
