//! Hands the network of a finished run to the next one. Creating and deleting a namespace, a veth pair
//! and their rules costs several times as much as a short command.
//!
//! Only a network that has never sent a packet and has no socket is kept. So no connection, conntrack
//! entry or neighbour entry is left of the earlier run. Policies and Services may still list its
//! address, so the next run must have the same namespace and labels.
//!
//! A kept network still belongs to the finished run. After a crash, the next agent process releases
//! it like any other that has leaked.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::time::Duration;

use stoa_runtime::RunId;
use stoa_runtime::container_spec::{RunContainers, RunNetwork};
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::etc_files::EtcFiles;
use super::{Inner, NetworkManager, bridge, namespace, setup_error};
use crate::dns::Dns;
use crate::link::CONTAINER_INTERFACE;
use crate::policy::PolicyTarget;

/// How long a network waits for another run. The next binding follows the report of this run's end,
/// which takes seconds on busy servers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The finished runs whose networks are kept, oldest first. Locked while one expires, so that a new
/// run does not find its address still taken.
#[derive(Debug, Default)]
pub(super) struct IdleNetworks(Mutex<VecDeque<(RunId, PolicyTarget)>>);

impl NetworkManager {
    /// Like [`Self::release`], but an unused network first waits for another run. The run must have
    /// no process left, and must have had no permission to configure its network.
    ///
    /// # Errors
    /// Teardown is incomplete. A retry may finish it.
    pub async fn release_or_keep(&self, id: &RunId, run: &RunContainers) -> io::Result<()> {
        if !has_default_interface(run) {
            return self.release(id).await;
        }
        let earlier = id.clone();
        let target = self.blocking(move |inner| inner.target_if_unused(&earlier));
        let Ok(Some(target)) = target.await else {
            return self.release(id).await;
        };

        let mut idle = self.inner.idle.0.lock().await;
        idle.push_back((id.clone(), target));
        tokio::spawn(self.clone().expire(id.clone()));
        Ok(())
    }

    /// Tears down the networks that wait for another run.
    pub async fn release_idle(&self) {
        let mut idle = self.inner.idle.0.lock().await;
        while let Some((id, _)) = idle.pop_front() {
            self.release_kept(&id).await;
        }
    }

    async fn expire(self, id: RunId) {
        sleep(IDLE_TIMEOUT).await;
        let mut idle = self.inner.idle.0.lock().await;
        if let Some(position) = idle.iter().position(|(kept, _)| *kept == id) {
            idle.remove(position);
            self.release_kept(&id).await;
        }
    }

    async fn release_kept(&self, id: &RunId) {
        if let Err(error) = self.release(id).await {
            warn!(%error, run = %id, "cannot tear down the run's network; will retry");
        }
    }

    /// Gives a kept network to a new run, if one suits it. Otherwise the oldest is torn down, so
    /// that kept networks never take an address that a run needs.
    pub(super) async fn reuse_idle(
        &self,
        id: &RunId,
        run: &RunContainers,
    ) -> Result<Option<RunNetwork>, String> {
        let wanted = self.inner.bridges.policies.target(id);
        let wanted = wanted.filter(|_| has_default_interface(run));
        let suits = |(_, kept): &(RunId, PolicyTarget)| {
            wanted
                .as_ref()
                .is_some_and(|own| own.is_selected_like(kept))
        };
        let mut idle = self.inner.idle.0.lock().await;
        let suitable = idle.iter().rposition(suits);
        let Some((earlier, _)) = idle.remove(suitable.unwrap_or(0)) else {
            return Ok(None);
        };
        drop(idle);

        let network = match suitable {
            Some(_) => self.hand_over(&earlier, id, run).await,
            None => Ok(None),
        };
        if matches!(network, Ok(Some(_))) {
            debug!(%earlier, "reusing the network of a finished run");
        } else {
            self.release_kept(&earlier).await;
        }
        network
    }

    /// Returns `None` if the earlier run's network is gone, or is not what a new run would get.
    async fn hand_over(
        &self,
        earlier: &RunId,
        id: &RunId,
        run: &RunContainers,
    ) -> Result<Option<RunNetwork>, String> {
        let _guard = self.inner.locks.lock(&earlier.to_string()).await;
        let mtu = self.prepare_bridge(id).await?.map(|hold| hold.mtu);
        let is_host_local = mtu.is_none();
        let files = EtcFiles::new(id, run);
        let earlier = earlier.clone();
        let id = id.clone();
        let network = self.blocking(move |inner| {
            let bridges = &inner.bridges;
            let Some(lease) = bridges.bridge(is_host_local).lease(&earlier, mtu) else {
                return Ok(None);
            };
            if !bridge::is_current(&lease)? {
                return Ok(None);
            }

            let dir = inner.network_dir(&id);
            fs::rename(inner.network_dir(&earlier).0, &dir.0)?;
            bridges.bridge(is_host_local).hand_over(&earlier, &id);
            bridges
                .policies
                .add_run(&id, lease.address, Some(&earlier))?;
            Ok(Some(RunNetwork {
                gateway: Some(lease.subnet.gateway().into()),
                ..files.write(&dir, Some(lease.address.into()), &Dns::default())?
            }))
        });
        let network = network.await;
        network.map_err(|error| setup_error("connect the task to a bridge", &error))
    }
}

impl Inner {
    /// Returns how policies see a bridged run, if its network is as good as new.
    fn target_if_unused(&self, id: &RunId) -> io::Result<Option<PolicyTarget>> {
        let Some(target) = self.bridges.policies.enforced_target(id) else {
            return Ok(None);
        };
        let pinned = File::open(self.network_dir(id).namespace())?;
        let is_unused = namespace::within(&pinned, || {
            let sockets = fs::read_to_string("/proc/thread-self/net/sockstat")?;
            let devices = fs::read_to_string("/proc/thread-self/net/dev")?;
            Ok(is_unused(&sockets, &devices))
        })?;
        Ok(is_unused.then_some(target))
    }
}

fn has_default_interface(run: &RunContainers) -> bool {
    run.ports.is_empty() && run.bandwidth.is_unlimited()
}

/// Takes the content of a namespace's `/proc/net/sockstat` and `/proc/net/dev`.
fn is_unused(sockets: &str, devices: &str) -> bool {
    /// The column after the eight of received traffic, and the sent bytes.
    const SENT_PACKETS: usize = 9;

    let is_silent = |name: &str| {
        let mut rows = devices.lines().filter_map(|line| line.split_once(':'));
        let row = rows.find(|(device, _)| device.trim() == name);
        row.and_then(|(_, counters)| counters.split_whitespace().nth(SENT_PACKETS)) == Some("0")
    };
    sockets.starts_with("sockets: used 0\n") && is_silent("lo") && is_silent(CONTAINER_INTERFACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_a_sent_packet_or_a_missing_interface_prevents_reuse() {
        let sockets = |count: u32| format!("sockets: used {count}\nTCP: inuse 0 orphan 0 tw 0\n");
        let row = |name: &str, sent: u32| {
            format!(
                "  {name}:  180 2 0 0 0 0 0 2  {} {sent} 0 0 0 0 0 0\n",
                sent * 42
            )
        };
        let devices = |lo, eth0| row("lo", lo) + &row("eth0", eth0);

        assert!(is_unused(&sockets(0), &devices(0, 0)));
        assert!(!is_unused(&sockets(1), &devices(0, 0)));
        assert!(!is_unused(&sockets(0), &devices(1, 0)));
        assert!(!is_unused(&sockets(0), &devices(0, 1)));
        assert!(!is_unused(&sockets(0), &row("lo", 0)));
    }
}
