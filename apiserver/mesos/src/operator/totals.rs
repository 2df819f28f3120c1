//! Totals of tasks, offers and reservations by framework, agent and pool.

mod itemised;

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::{Offer, OfferPhase, Reservation, VolumeObject};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{Milli, Resources};

use super::message::has_ended;
use super::snapshot::{OperatorSnapshot, SnapshotKey, mesos_framework_id};
use super::task_summary::{MesosTaskList, MesosTaskSummary, charged};

/// The totals of one framework, agent or pool.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageTotals<'a> {
    /// Resources used by active tasks and executors.
    pub(crate) used: Resources,
    /// Resources in outstanding offers.
    pub(crate) offered: Resources,
    /// Reserved resources, by pool.
    pub(crate) reserved: BTreeMap<&'a str, Resources>,
    /// Number of tasks in each state.
    pub(crate) states: BTreeMap<TaskState, u64>,
    /// In a framework's totals, the agents that have its tasks. In an agent's totals, the ids of
    /// the frameworks that have tasks there.
    pub(crate) peers: BTreeSet<&'a str>,
    /// For a pool, the ids of the frameworks that use it.
    pub(crate) framework_ids: Vec<String>,
    /// The outstanding offers.
    pub(crate) offers: Vec<(&'a str, &'a Offer)>,
    /// For an agent: its Reservations, including those that still wait for it.
    reservations: Vec<(&'a SnapshotKey, &'a Reservation)>,
    /// For an agent: its Volumes.
    volumes: Vec<(&'a SnapshotKey, &'a VolumeObject)>,
    /// For an agent: its active tasks and executors, with their namespaces.
    active: Vec<(&'a str, &'a MesosTaskSummary)>,
    /// True if the agent is known to run tasks, even though the filtered snapshot may hide them.
    is_known_busy: bool,
}

impl UsageTotals<'_> {
    /// Returns the number of tasks in this state.
    pub(crate) fn in_state(&self, state: TaskState) -> u64 {
        self.states.get(&state).copied().unwrap_or_default()
    }

    /// Returns true if any task is active.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_known_busy || self.states.keys().any(|state| state.is_active())
    }

    fn add_task(&mut self, summary: &MesosTaskSummary) {
        if summary.state.is_active() {
            add(&mut self.used, &summary.resources);
        }
        if summary.is_task() {
            let state = if summary.state == TaskState::Pending {
                TaskState::Staging
            } else {
                summary.state
            };
            *self.states.entry(state).or_default() += 1;
        }
    }
}

/// All totals of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTotals<'a> {
    /// The totals of each framework, by namespace and name.
    pub(crate) frameworks: BTreeMap<(&'a str, &'a str), UsageTotals<'a>>,
    /// The totals of each agent, by name.
    pub(crate) agents: BTreeMap<&'a str, UsageTotals<'a>>,
    /// The totals of each pool, by name. A pool's totals include those of its descendants.
    pub(crate) pools: BTreeMap<&'a str, UsageTotals<'a>>,
    /// The totals of the whole cluster.
    pub(crate) all: UsageTotals<'a>,
    /// The default pool of each framework.
    default_pools: BTreeMap<(&'a str, &'a str), &'a str>,
    /// For each framework, the revision up to which its tasks wait for no acknowledgement.
    settled: BTreeMap<(&'a str, &'a str), u64>,
}

impl<'a> SnapshotTotals<'a> {
    /// Computes the totals.
    pub(crate) fn from_snapshot(snapshot: &'a OperatorSnapshot) -> Self {
        let mut totals = Self::default();
        for (key, framework) in snapshot.frameworks.iter() {
            let framework_key = (key.0.as_str(), key.1.as_str());
            totals
                .default_pools
                .insert(framework_key, &framework.spec.pool);
            if has_ended(framework) {
                // No acknowledgement will come.
                totals.settled.insert(framework_key, u64::MAX);
                continue;
            }
            let acknowledged = framework
                .status
                .as_ref()
                .and_then(|it| it.acknowledged_revision);
            totals
                .settled
                .extend(acknowledged.map(|it| (framework_key, it)));
            for pool in std::iter::once(&framework.spec.pool).chain(&framework.spec.pools) {
                let id = mesos_framework_id(key, framework);
                totals.pools.entry(pool).or_default().framework_ids.push(id);
            }
        }
        for (key, summary) in snapshot.tasks.iter() {
            totals.add_task(key, summary);
        }
        for agent in snapshot.busy_agents.iter() {
            totals.agents.entry(agent).or_default().is_known_busy = true;
        }
        for (key, offer) in snapshot.offers.iter() {
            totals.add_offer(key, offer);
        }
        for (key, volume) in snapshot.volumes.iter() {
            let on_agent = totals.agents.entry(&volume.spec.agent).or_default();
            on_agent.volumes.push((key, volume));
        }
        for (key, reservation) in snapshot.reservations.iter() {
            let held = reservation.spec.resources.exact().unwrap_or_default();
            let pool = reservation.spec.pool.as_str();
            // A reservation of the Mesos API counts from the moment the call returns.
            let attributes = &reservation.spec.agent_selector.match_attributes;
            let agents = if !reservation.spec.mesos.is_empty()
                && let Some(pinned) = attributes.get("agent")
            {
                vec![pinned]
            } else {
                reservation
                    .status
                    .iter()
                    .flat_map(|status| &status.agents)
                    .collect()
            };
            for agent in agents {
                let on_agent = totals.agents.entry(agent).or_default();
                on_agent.reservations.push((key, reservation));
                add(on_agent.reserved.entry(pool).or_default(), &held);
                let of_pool = totals.pools.entry(pool).or_default();
                add(of_pool.reserved.entry(pool).or_default(), &held);
            }
        }
        totals
    }

    /// Returns the pool that a task is charged to.
    pub(crate) fn pool(&self, namespace: &str, summary: &'a MesosTaskSummary) -> &'a str {
        let own = summary.pool.as_deref();
        let first = || {
            self.default_pools
                .get(&(namespace, summary.framework.as_str()))
                .copied()
        };
        own.or_else(first)
            .unwrap_or(stoa_mesos_types::names::DEFAULT_POOL)
    }

    /// Returns the list in which Mesos would show the task.
    pub(crate) fn task_list(&self, namespace: &str, summary: &MesosTaskSummary) -> MesosTaskList {
        let settled = self.settled.get(&(namespace, summary.framework.as_str()));
        summary.task_list(settled.copied().unwrap_or(0))
    }

    fn add_task(&mut self, (namespace, _): &'a SnapshotKey, summary: &'a MesosTaskSummary) {
        let pool = self.pool(namespace, summary);
        self.all.add_task(summary);
        let framework = self
            .frameworks
            .entry((namespace.as_str(), summary.framework.as_str()));
        let framework = framework.or_default();
        framework.add_task(summary);
        framework.peers.insert(&summary.agent);
        let agent = self.agents.entry(&summary.agent).or_default();
        agent.add_task(summary);
        agent.active.extend(
            summary
                .state
                .is_active()
                .then_some((namespace.as_str(), summary)),
        );
        agent.peers.insert(&summary.framework_id);
        for pool in with_ancestors(pool) {
            self.pools.entry(pool).or_default().add_task(summary);
        }
    }

    fn add_offer(&mut self, (namespace, name): &'a SnapshotKey, offer: &'a Offer) {
        let phase = offer.status.as_ref().map(|status| status.phase);
        if phase.unwrap_or_default() != OfferPhase::Open {
            return;
        }
        let resources = charged(&offer.spec.resources, offer.spec.revocable);
        let framework = self
            .frameworks
            .entry((namespace.as_str(), offer.spec.framework.as_str()));
        let framework = framework.or_default();
        framework.offers.push((name.as_str(), offer));
        add(&mut framework.offered, &resources);
        self.all.offers.push((name.as_str(), offer));
        add(&mut self.all.offered, &resources);
        let agent = self.agents.entry(&offer.spec.agent).or_default();
        add(&mut agent.offered, &resources);
        for pool in with_ancestors(&offer.spec.pool) {
            add(&mut self.pools.entry(pool).or_default().offered, &resources);
        }
    }
}

/// Returns a pool and its ancestors.
fn with_ancestors(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |pool| {
        pool.rsplit_once('.').map(|(above, _)| above)
    })
}

/// Adds resources to a total. Scalars saturate, and ports are merged as a set.
pub(crate) fn add(total: &mut Resources, more: &Resources) {
    for (name, amount) in more.scalars() {
        let sum = total.get(name).checked_add(amount);
        total.set(name, sum.unwrap_or(Milli::MAX));
    }
    if !more.ports().is_empty() {
        let ports = total.ports().union(more.ports());
        total.set_ports(ports);
    }
}
