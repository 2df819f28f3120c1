//! Chooses the agents to remove: those that have failed or end, those above the maximum, and idle ones.
//!
//! Such an agent is closed first, and its offers are rescinded. It is deleted once no offer is left
//! and it still has no work, so nothing is bound to it between the check and the deletion.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;

use serde_json::json;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::resources::Resources;

use super::group::{GroupView, MemberStage};
use super::lost_hosts::LostHostPlan;
use super::{ScalingPass, other_finalizers, template};
use crate::allocator::Allocator;
use crate::ledger::self_and_ancestors;
use crate::model::{CachedAgent, ObjectKey, ObjectName, ObjectRef, sum_scalars};
use crate::object_cache::{ObjectCache, object_ref};
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// How long frameworks have to respond to the offers of a new agent, whatever its group's idle time.
const FIRST_OFFER_WAIT: Span = Span::from_secs(30);

/// Why an agent leaves its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalCause {
    /// It is deleted already.
    Stopping,
    Failed,
    Ending,
    /// It is unreachable, and its work has waited long enough.
    Lost,
    AboveMaximum,
    Idle,
}

/// An agent that takes no more work.
#[derive(Debug)]
pub(super) struct LeavingAgent<'a> {
    pub(super) agent: &'a CachedAgent,
    pub(super) group: ObjectName,
    cause: RemovalCause,
    has_work: bool,
}

impl LeavingAgent<'_> {
    /// Whether the agent, which is closed, may be deleted now.
    pub(super) fn may_delete(&self, allocator: &Allocator) -> bool {
        let is_gone = self.agent.has_ended() || self.cause == RemovalCause::Lost;
        let mut offers = allocator.offers().on_agent(&self.agent.name);
        self.cause != RemovalCause::Stopping
            && (is_gone || !self.has_work && offers.next().is_none())
    }

    /// Deletes the Agent. If no provisioner has taken it, there is no host to wait for.
    pub(super) fn delete(
        &self,
        cache: &ObjectCache,
        writing: &mut BTreeSet<ObjectRef>,
        pass: &mut ScalingPass,
    ) {
        let agent = self.agent;
        let about = object_ref(self.agent);
        let mut metadata = txn::preconditions(&agent.meta);
        metadata["finalizers"] = json!(other_finalizers(&agent.meta.finalizers));
        let is_untouched = agent.provisioning().is_none() && agent.phase == AgentPhase::Registering;
        let release =
            is_untouched.then(|| txn::patch_object(&about, json!({ "metadata": metadata })));
        let delete = txn::delete_target(txn::object_target(&about), &agent.meta.uid, None);
        pass.write(
            writing,
            about,
            release.into_iter().chain([delete]).collect(),
        );
        let why = match self.cause {
            RemovalCause::Idle => "it is idle",
            RemovalCause::Ending => "its host is about to end",
            RemovalCause::Lost => "it is unreachable",
            RemovalCause::AboveMaximum => "the group is above its maximum",
            RemovalCause::Failed | RemovalCause::Stopping => return,
        };
        if let Some(group) = cache.agent_groups.get(&ObjectKey::new("", &self.group)) {
            pass.record(
                group,
                ("ScaledDown", false),
                format!("stopping agent {}: {why}", agent.name),
            );
        }
    }
}

/// The choice of one pass.
pub(super) struct RemovalPass<'a, 'p> {
    cache: &'a ObjectCache,
    allocator: &'p Allocator,
    needed: &'p BTreeSet<ObjectName>,
    idle_since: &'p mut BTreeMap<ObjectName, UnixMillis>,
    /// The agents with a local Volume.
    with_volumes: BTreeSet<&'p str>,
    /// The agents with an attachment or a pending binding.
    occupied: BTreeSet<&'p str>,
    /// The resources of the agents that are chosen so far, and are open.
    removed: Resources,
    now: UnixMillis,
}

impl<'a: 'p, 'p> RemovalPass<'a, 'p> {
    pub(super) fn new(
        cache: &'a ObjectCache,
        allocator: &'p Allocator,
        (needed, idle_since): (
            &'p BTreeSet<ObjectName>,
            &'p mut BTreeMap<ObjectName, UnixMillis>,
        ),
        now: UnixMillis,
    ) -> Self {
        // The agent of a CSI Volume only calls the plugin, and another can do that.
        let volumes = cache
            .volumes
            .iter()
            .map(|volume| &volume.object.spec)
            .filter(|spec| spec.csi.is_none());
        let attached = cache
            .attachments
            .iter()
            .map(|attachment| attachment.object.spec.node_name.as_str());
        let bound = allocator.pending_bindings().agents().map(|agent| &**agent);
        Self {
            with_volumes: volumes.map(|spec| spec.agent.as_str()).collect(),
            occupied: attached.chain(bound).collect(),
            removed: Resources::default(),
            cache,
            allocator,
            needed,
            idle_since,
            now,
        }
    }

    /// Returns the agents that leave the group.
    pub(super) fn select(
        &mut self,
        view: &GroupView<'_>,
        lost: &LostHostPlan,
        pass: &mut ScalingPass,
    ) -> Vec<LeavingAgent<'a>> {
        let members = view
            .members
            .iter()
            .filter_map(|(agent, stage)| Some((&**self.cache.agents.get(&agent.name)?, *stage)));
        let mut members: Vec<_> = members
            .map(|(agent, stage)| (agent, stage, self.has_work(agent)))
            .collect();
        // Those that are closed already stay so, and the least useful go next.
        members.sort_by_key(|(agent, _, has_work)| {
            (
                !self.allocator.is_retiring(&agent.name),
                *has_work,
                agent.is_ready(),
                self.needed.contains(&agent.name),
            )
        });
        let is_staying =
            |stage: &MemberStage| matches!(stage, MemberStage::Starting | MemberStage::Registered);
        let staying = members.iter().filter(|(_, stage, _)| is_staying(stage));
        let mut count = staying.clone().count() + view.state.requested.len();
        let mut reachable = count
            - staying
                .filter(|(agent, ..)| agent.phase == AgentPhase::Unreachable)
                .count();
        let leaving = members.into_iter().filter_map(|(agent, stage, has_work)| {
            let is_lost = agent.phase == AgentPhase::Unreachable;
            let cause = match stage {
                MemberStage::Stopping => RemovalCause::Stopping,
                MemberStage::Failed => RemovalCause::Failed,
                _ if lost.stopped.contains(&agent.name) => RemovalCause::Lost,
                MemberStage::Ending => RemovalCause::Ending,
                MemberStage::Starting | MemberStage::Registered if count > view.bounds.1 => {
                    RemovalCause::AboveMaximum
                }
                MemberStage::Starting | MemberStage::Registered => {
                    let is_busy = has_work || lost.kept.contains(&agent.name);
                    let is_due = self.is_idle_long(view, agent, is_busy, pass);
                    let is_spare = reachable > view.bounds.0
                        || view
                            .group
                            .is_some_and(|group| template::is_outdated(agent, group));
                    let may_go = is_due && (is_lost || is_spare && self.leaves_guarantees(agent));
                    may_go.then_some(RemovalCause::Idle)?
                }
            };
            count -= usize::from(is_staying(&stage));
            reachable -= usize::from(is_staying(&stage) && !is_lost);
            Some(LeavingAgent {
                agent,
                group: view.name.clone(),
                cause,
                has_work,
            })
        });
        leaving.collect()
    }

    /// Returns the agents that the group would stop if they were empty. The oldest serve its minimum.
    pub(super) fn removable(&self, view: &GroupView<'_>) -> Vec<ObjectName> {
        let staying = view
            .members
            .iter()
            .filter(|(_, stage)| matches!(stage, MemberStage::Starting | MemberStage::Registered));
        let staying = staying.map(|(agent, _)| {
            let mut holds = self.allocator.ledger().account(&agent.name).holds().keys();
            let may_go = !self.has_data(agent) && holds.all(|key| key.namespace.is_empty());
            (may_go, agent.meta.created_at, &agent.name)
        });
        let staying: BTreeSet<_> = staying.collect();
        let spare = staying
            .into_iter()
            .skip(view.bounds.0)
            .filter(|(may_go, ..)| *may_go);
        spare.map(|(.., name)| name.clone()).collect()
    }

    /// Whether the agent has a local volume. After a restore, it may have one until it has reported.
    pub(super) fn has_data(&self, agent: &CachedAgent) -> bool {
        let recovery = &self.cache.recovery;
        recovery.lacks_inventory(agent.cluster.as_deref(), agent.meta.created_at.ms())
            || agent.member.as_ref().is_some_and(|host| host.is_held)
            || self.with_volumes.contains(&*agent.name)
    }

    /// Whether the agent has a task other than a daemon, a volume, or capacity that a Reservation or
    /// a waiting task holds. If it is unreachable, only stopping its host ends the tasks that should stop.
    fn has_work(&self, agent: &CachedAgent) -> bool {
        let is_lost = agent.phase == AgentPhase::Unreachable;
        let account = self.allocator.ledger().account(&agent.name);
        let mut holds = account.holds().iter();
        self.has_data(agent)
            || !is_lost && !account.bookings().is_empty()
            || self.occupied.contains(&*agent.name)
            || holds.any(|(key, held)| !key.namespace.is_empty() || held.pool.is_empty())
            || self
                .cache
                .tasks_on(&agent.name)
                .any(|task| !(task.is_daemon() || is_lost && task.is_stopping()))
    }

    /// Updates the time since which the agent is idle. Returns whether that is long enough.
    fn is_idle_long(
        &mut self,
        view: &GroupView<'_>,
        agent: &CachedAgent,
        has_work: bool,
        pass: &mut ScalingPass,
    ) -> bool {
        if has_work || self.needed.contains(&agent.name) {
            self.idle_since.remove(&agent.name);
            return false;
        }
        let since = *self
            .idle_since
            .entry(agent.name.clone())
            .or_insert(self.now);
        let idle = view
            .group
            .map_or(Span::ZERO, |group| group.object.spec.idle_after());
        let is_offered = self
            .allocator
            .offers()
            .on_agent(&agent.name)
            .next()
            .is_some();
        let offered_at = if is_offered {
            agent.since + FIRST_OFFER_WAIT
        } else {
            UnixMillis::EPOCH
        };
        let recovery = &self.cache.recovery;
        let Some(due_at) = recovery.deadline(HoldScope::Cluster, since, idle) else {
            return false;
        };
        pass.is_due(Some(due_at.max(offered_at)), self.now)
    }

    /// Whether the other agents cover all guarantees, and have free what is not lent. If so, the agent
    /// counts as removed.
    fn leaves_guarantees(&mut self, agent: &CachedAgent) -> bool {
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        if !agent.taints.is_empty()
            || !ledger.account(&agent.name).is_open()
            || !shares.has_unmet_guarantees()
        {
            return true;
        }
        let plain = self
            .cache
            .agents
            .iter()
            .filter(|other| !other.is_borrowed() && other.is_ready() && !other.meta.deleting);
        let plain = plain.filter(|other| !self.allocator.is_retiring(&other.name));
        let removed = sum_scalars([&self.removed, &agent.allocatable]);
        let total = sum_scalars(plain.map(|other| &other.allocatable)).saturating_sub(&removed);
        let withheld: Vec<Resources> = shares
            .withheld_by_pool()
            .map(|(_, amount)| amount)
            .collect();
        let lacks = [
            all_guarantees(self.cache).saturating_sub(&total),
            sum_scalars(&withheld).saturating_sub(&ledger.free().saturating_sub(&removed)),
        ];
        let is_spare = lacks
            .iter()
            .all(|lacks| Resources::min(lacks, &agent.allocatable).is_zero());
        if is_spare {
            self.removed = removed;
        }
        is_spare
    }
}

/// Returns the sum of all guarantees. That of a pool includes those of its descendants.
fn all_guarantees(cache: &ObjectCache) -> Resources {
    let own = cache.pools.iter().map(|pool| {
        let above = || {
            self_and_ancestors(&pool.name)
                .skip(1)
                .filter_map(|name| cache.pools.get(name))
        };
        Resources::new(
            pool.guarantees
                .scalars()
                .filter(|(name, _)| above().all(|above| above.guarantees.get(name).is_zero())),
        )
    });
    own.fold(Resources::default(), |sum, part| sum.saturating_add(&part))
}
