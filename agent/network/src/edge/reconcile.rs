//! Restores what other programs change of the agent's tables, links, addresses and sysctls. This
//! needs no server.

use std::io;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::rootless::in_bridge_namespace;
use stoa_runtime::host_problem::HostProblem;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::warn;

use super::firewall::{HostFirewall, legacy_problem};
use super::monitor::{ForeignChanges, NftMonitor};
use super::problem::RESYNC_INTERVAL;
use super::saved_tables::SavedTables;
use super::service_table::{self, can_program_nftables};
use super::socket::NetlinkSocket;
use super::{Inner, NetworkManager, bridge, namespace};
use crate::firewall::marks::AgentTraffic;

/// Interval between checks of the bridges and sysctls.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Minimum time between passes. A firewall's reload is a burst of transactions.
const PASS_GAP: Duration = Duration::from_millis(100);

/// The input of one pass.
#[derive(Debug)]
pub(super) struct RepairPass {
    changes: ForeignChanges,
    /// Also check what costs a request for each run, or a process.
    pub(super) is_resync: bool,
    pub(super) saved: SavedTables,
}

impl RepairPass {
    /// Returns true if a table must be written again. `chain` has rules while the table is intact.
    pub(super) fn is_damaged(&self, table: &str, chain: &str) -> io::Result<bool> {
        if self.changes.tables.contains(table) {
            warn!(
                table,
                "another program has changed an nftables table; restoring it"
            );
            return Ok(true);
        }
        Ok(self.changes.is_incomplete && !NetlinkSocket::netfilter()?.has_rules(table, chain)?)
    }
}

impl NetworkManager {
    /// Reconciles the host's network forever. Returns at once if this agent may not change it.
    pub async fn reconcile_host(&self) {
        if !self.inner.bridges.joins_cluster || !can_program_nftables() {
            return;
        }
        let opened = in_bridge_namespace(NftMonitor::open);
        let mut monitor = opened
            .inspect_err(|error| warn!(%error, "cannot monitor nftables; polling"))
            .ok();
        let mut changes = ForeignChanges {
            is_incomplete: true,
            ..ForeignChanges::default()
        };
        let mut resync_at = Instant::now();
        let mut has_failed = false;
        let mut legacy = None;
        loop {
            let is_resync = has_failed || Instant::now() >= resync_at;
            let repaired = self.repair(changes.clone(), is_resync).await;
            if is_resync {
                resync_at = Instant::now() + RESYNC_INTERVAL;
                let checked =
                    self.blocking(|inner| Ok(inner.traffic()?.and_then(|_| legacy_problem())));
                legacy = checked.await.ok().flatten();
            }
            let report = |problem: Option<HostProblem>| {
                let current = &self.inner.bridges.host_problem;
                if *current.borrow() != problem {
                    current.send_replace(problem);
                }
            };
            let is_repeated = std::mem::replace(&mut has_failed, repaired.is_err());
            match repaired {
                Ok(problem) => {
                    changes = ForeignChanges::default();
                    report(problem.or_else(|| legacy.clone()));
                }
                Err(error) if is_repeated => {
                    // Intact tables must not be replaced for as long as another step fails.
                    changes.is_incomplete = !changes.is_empty();
                    changes.tables.clear();
                    report(Some(repair_failed(&error)));
                }
                // A single failure may be a race with the other program.
                Err(_) => {}
            }
            wait_for_pass(monitor.as_mut(), &mut changes).await;
        }
    }

    /// Makes one pass, and returns the firewall's problem.
    async fn repair(
        &self,
        changes: ForeignChanges,
        is_resync: bool,
    ) -> io::Result<Option<HostProblem>> {
        let saved = SavedTables::new(&self.inner.data_dir.networks());
        let pass = RepairPass {
            changes,
            is_resync,
            saved,
        };
        let (detached, problem) = self.blocking(move |inner| inner.repair(&pass)).await?;
        for id in detached {
            // A run also lacks its veth pair during setup and teardown, which hold the lock.
            let key = id.to_string();
            if let Ok(_guard) = timeout(Duration::ZERO, self.inner.locks.lock(&key)).await {
                self.blocking(move |inner| inner.reconnect(&id)).await?;
            }
        }
        Ok(problem)
    }
}

impl Inner {
    /// What protects runs comes first. A step that fails does not hold up the others. Returns the
    /// runs without a veth pair, and the firewall's problem.
    fn repair(&self, pass: &RepairPass) -> io::Result<(Vec<RunId>, Option<HostProblem>)> {
        let bridges = &self.bridges;
        let policies = bridges.policies.repair(pass);
        let peers = bridges.cluster.repair(pass);
        let [local, cluster] =
            [true, false].map(|is_host_local| bridges.bridge(is_host_local).repair(pass));
        if pass
            .changes
            .tables
            .contains(&service_table::table_name(bridges.owner))
        {
            self.service_damage.notify_one();
        }
        if let Some(firewall) = self.firewall().as_mut() {
            firewall.is_current &= pass.changes.is_empty();
        }
        let problem = self.open_firewall();
        policies.and(peers)?;
        Ok(([local?, cluster?].concat(), problem?))
    }

    /// Gives a run a new veth pair, if it still needs one.
    fn reconnect(&self, id: &RunId) -> io::Result<()> {
        let path = self.network_dir(id).namespace();
        for (is_host_local, mtu) in [(true, None), (false, self.bridges.cluster.pod_mtu())] {
            let lease = self.bridges.bridge(is_host_local).detached_lease(id, mtu)?;
            if let Some(lease) = lease
                && namespace::is_pinned(&path)
            {
                warn!(run = %id, "the run's veth pair is missing; restoring it");
                let run = self
                    .data_dir
                    .run(id)
                    .spec()?
                    .and_then(|spec| spec.container_spec);
                let bandwidth = run.map(|run| run.bandwidth).unwrap_or_default();
                namespace::enter(&path, |handles| bridge::connect(handles, &lease, bandwidth))?;
            }
        }
        Ok(())
    }

    /// Brings the agent's rules in the host's firewall up to date, and returns what stays closed.
    pub(super) fn open_firewall(&self) -> io::Result<Option<HostProblem>> {
        let mut firewall = self.firewall();
        let Some(firewall) = firewall.as_mut() else {
            return Ok(None);
        };
        let failed = |error| io::Error::other(format!("cannot edit the firewall: {error}"));
        firewall.ensure(self.traffic()?).map_err(failed)?;
        Ok(firewall.problem.clone())
    }

    /// Removes these rules permanently.
    pub(super) fn close_firewall(&self) -> io::Result<()> {
        let firewall = self.firewall().take();
        if let Some(mut firewall) = firewall
            && can_program_nftables()
        {
            firewall.ensure(None)?;
        }
        Ok(())
    }

    fn firewall(&self) -> MutexGuard<'_, Option<HostFirewall>> {
        self.firewall.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` while the agent has no bridge and no rules of Services.
    fn traffic(&self) -> io::Result<Option<AgentTraffic>> {
        let bridges = self.bridges.subnets.borrow().clone();
        let is_idle = bridges.is_empty()
            && !service_table::has_rules(&service_table::table_name(self.bridges.owner))?;
        Ok((!is_idle).then_some(AgentTraffic { bridges }))
    }
}

/// Collects changes until the next pass is due.
async fn wait_for_pass(monitor: Option<&mut NftMonitor>, changes: &mut ForeignChanges) {
    let Some(monitor) = monitor else {
        changes.is_incomplete = true;
        return tokio::time::sleep(POLL_INTERVAL).await;
    };
    let earliest = Instant::now() + PASS_GAP;
    let _changed_or_due = timeout(POLL_INTERVAL, monitor.next(changes)).await;
    while Instant::now() < earliest {
        let _changed_or_due = timeout_at(earliest, monitor.next(changes)).await;
    }
}

fn repair_failed(error: &io::Error) -> HostProblem {
    HostProblem {
        reason: "RepairFailed",
        message: format!("the agent cannot restore the network of its Pods ({error})"),
        remedy: "remove the cause, and check the host with `stoa doctor`".to_owned(),
    }
}
