//! `LibraryScheduler`: the instances of a scheduler on the library, with their Lease and their deaths.

use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::kinds::framework::ReleaseReason;
use stoa_simulator::scheduler::{
    LEASE_DURATION_S, SchedulerServer, SimulatedScheduler, UnusedOffers, scheduler_lease,
};

use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::promises::requests::object_key;

/// Less often than the libraries, which saves writes, but three times within the Lease's duration.
const RENEWAL_MS: u64 = 4_000;

/// The default `offerTimeout`. A longer round is a hang.
const HANG_S: u64 = 30;

/// The time between rounds without a change.
const INTERVAL_MS: u64 = 1_000;

/// How an instance ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchedulerDeath {
    Kill,
    Exception,
    Hang,
    Stop,
    Finish,
}

impl SchedulerDeath {
    pub(super) const ALL: [Self; 5] = [
        Self::Kill,
        Self::Exception,
        Self::Hang,
        Self::Stop,
        Self::Finish,
    ];

    /// Returns how long neither the cluster nor a standby can know of it.
    pub(super) const fn unnoticed_s(self) -> u64 {
        match self {
            Self::Kill => LEASE_DURATION_S,
            Self::Hang => HANG_S,
            Self::Exception | Self::Stop | Self::Finish => 0,
        }
    }

    const fn release(self) -> Option<ReleaseReason> {
        match self {
            Self::Kill => None,
            Self::Exception | Self::Hang => Some(ReleaseReason::Failed),
            Self::Stop => Some(ReleaseReason::Stopped),
            Self::Finish => Some(ReleaseReason::Finished),
        }
    }
}

#[derive(Debug)]
pub(super) struct LibraryScheduler {
    framework: ObjectKey,
    instance: SimulatedScheduler,
    /// When it next renews the Lease, if it does.
    renewal_ms: Option<u64>,
    phase: InstancePhase,
}

#[derive(Clone, Copy, Debug)]
enum InstancePhase {
    Active,
    /// It makes no rounds, and has the Lease until `until_ms`.
    Dying {
        death: SchedulerDeath,
        until_ms: u64,
        has_standby: bool,
    },
    Dead,
}

impl LibraryScheduler {
    /// An instance that holds the Lease.
    pub(super) fn new(framework: &str, mut instance: SimulatedScheduler) -> Self {
        instance.interval_ms = INTERVAL_MS;
        Self {
            renewal_ms: Some(0),
            ..Self::without_lease(framework, instance)
        }
    }

    pub(super) fn without_lease(framework: &str, instance: SimulatedScheduler) -> Self {
        Self {
            framework: object_key("frameworks", framework),
            instance,
            renewal_ms: None,
            phase: InstancePhase::Active,
        }
    }

    pub(super) fn observe(&mut self, resource: &str, update: &ListWatchUpdate<Value>) {
        if let InstancePhase::Active = self.phase {
            self.instance.observe(resource, update);
        }
    }

    pub(super) fn die(&mut self, death: SchedulerDeath, has_standby: bool, now_ms: u64) {
        self.renewal_ms.take_if(|_| death != SchedulerDeath::Hang);
        self.phase = InstancePhase::Dying {
            death,
            until_ms: now_ms + death.unnoticed_s() * 1_000,
            has_standby,
        };
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        let own_ms = match self.phase {
            InstancePhase::Active => self.instance.due_ms(),
            InstancePhase::Dying { until_ms, .. } => until_ms,
            InstancePhase::Dead => return None,
        };
        Some(own_ms.min(self.renewal_ms.unwrap_or(own_ms)))
    }

    /// Does one thing that is due.
    pub(super) fn run(&mut self, cluster: &mut PromiseCluster) -> PromiseResult {
        let now_ms = cluster.sim.now_ms();
        if self.renewal_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.renewal_ms = Some((now_ms + 1).next_multiple_of(RENEWAL_MS));
            return self.write_lease(cluster, None);
        }

        match self.phase {
            InstancePhase::Active => self.instance.run(&mut cluster.sim, now_ms),
            InstancePhase::Dying {
                death, has_standby, ..
            } => {
                self.end(cluster, death)?;
                if has_standby {
                    self.start_standby(cluster)?;
                }
            }
            InstancePhase::Dead => {}
        }
        Ok(())
    }

    fn end(&mut self, cluster: &mut PromiseCluster, death: SchedulerDeath) -> PromiseResult {
        self.phase = InstancePhase::Dead;
        let Some(reason) = death.release() else {
            return Ok(());
        };

        let name = &self.framework.name;
        cluster.log(&format!("{name} releases its Lease: {reason:?}"));
        let handed_over = cluster.sim.submit(self.instance.handover());
        handed_over.map_err(|failure| failure.message)?;
        // The leader sees the two writes one after the other.
        let ran = cluster.sim.run_until_idle();
        ran.map_err(|problem| problem.to_string())?;
        self.write_lease(cluster, Some(reason))
    }

    fn start_standby(&mut self, cluster: &mut PromiseCluster) -> PromiseResult {
        let name = self.framework.name.clone();
        cluster.log(&format!("the standby of {name} takes over"));
        let mut standby = best_fit(cluster, &name, UnusedOffers::Suppress)?;
        standby.round_ms = self.instance.round_ms;
        *self = Self::new(&name, standby);
        Ok(())
    }

    fn write_lease(
        &self,
        cluster: &mut PromiseCluster,
        release: Option<ReleaseReason>,
    ) -> PromiseResult {
        let lease = scheduler_lease(&self.framework, cluster.sim.now_ms(), release);
        let written = cluster.sim.server.put("leases", lease);
        written.map_err(|rejection| rejection.message)
    }
}

/// Starts an instance that launches with the default score.
pub(super) fn best_fit(
    cluster: &PromiseCluster,
    framework: &str,
    unused_offers: UnusedOffers,
) -> PromiseResult<SimulatedScheduler> {
    let key = object_key("frameworks", framework);
    SimulatedScheduler::best_fit(cluster.sim.server.objects(), &key, unused_offers)
        .ok_or_else(|| format!("there is no framework {framework}"))
}
