//! Chooses the unreachable hosts that are stopped although they have work. A successful stop proves
//! that a host has ended, and its tasks then end with its Agent.
//!
//! A host is *overdue* once all its tasks have waited as long as they tolerate. If the silence of the
//! groups' hosts is itself the cause of a hold, nothing would end that hold, so a new host tests the
//! network:
//!
//! | during such a hold | action |
//! |---|---|
//! | a newer host of its group has registered | stop the overdue hosts |
//! | one of another group has | stop one for each agent timeout |
//! | a host is starting or stopping | wait |
//! | a group can grow | start a host |
//! | its group is at its maximum | stop one host, so that it can grow |
//!
//! If the provisioner reports the hosts that have ended, the others run, and only the first row stops them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Taint;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent::UNREACHABLE_TAINT;
use stoa_manifests::kinds::recovery::{HoldScope, OutageCause, RecoveryHold};
use stoa_manifests::kinds::{AgentPhase, Scheduler};
use stoa_manifests::lifecycle::UnreachableTimeout;
use stoa_manifests::selector::toleration_seconds;

use super::ScalingPass;
use super::group::{GroupView, MemberStage};
use crate::model::{CachedAgent, CachedTask, ObjectName};
use crate::object_cache::ObjectCache;
use crate::recovery::silent_after;
use crate::time::{PausedDeadlines, UnixMillis};

/// What a pass does about unreachable hosts.
#[derive(Debug, Default)]
pub(super) struct LostHostPlan {
    pub(super) stopped: BTreeSet<ObjectName>,
    /// The new agents that show that the network works. They stay although they are idle.
    pub(super) kept: BTreeSet<ObjectName>,
    /// The group that starts such an agent.
    pub(super) growing: Option<ObjectName>,
}

/// The inputs of a [`LostHostPlan`].
pub(super) struct LostHosts<'a> {
    pub(super) cache: &'a ObjectCache,
    pub(super) views: &'a [GroupView<'a>],
    pub(super) agent_timeout: Span,
    pub(super) now: UnixMillis,
}

/// Returns the hold for a partition, if only the agents of groups have gone silent.
pub(super) fn hold_for_members(cache: &ObjectCache) -> Option<&RecoveryHold> {
    let recovery = &cache.recovery;
    let hold = recovery.hold.as_ref()?;
    let since = UnixMillis::from(&hold.since);
    let shows_partition = |agent: &CachedAgent| match agent.phase {
        AgentPhase::Registering => false,
        AgentPhase::Unreachable => agent.member.is_none() && since <= agent.since,
        AgentPhase::Ready if recovery.silent_since.contains_key(&*agent.name) => {
            agent.member.is_none()
        }
        // It has returned, and the hold waits for the others.
        AgentPhase::Ready => {
            hold.ends_at.is_some() && agent.meta.created_at < since && since < agent.since
        }
    };
    let is_partition = matches!(
        hold.cause,
        OutageCause::MassPartition | OutageCause::MostAgentsLost
    );
    (is_partition && !cache.agents.iter().any(|agent| shows_partition(agent))).then_some(hold)
}

impl LostHosts<'_> {
    /// `has_data` selects the agents that no silence may stop.
    pub(super) fn plan(
        &self,
        has_data: impl Fn(&CachedAgent) -> bool,
        pass: &mut ScalingPass,
    ) -> LostHostPlan {
        let mut plan = LostHostPlan::default();
        let hold = hold_for_members(self.cache);
        for view in self.views.iter().filter(|view| view.leases[0].is_some()) {
            let lost = view.members.iter().filter(|(agent, stage)| {
                agent.phase == AgentPhase::Unreachable
                    && *stage != MemberStage::Stopping
                    && !has_data(agent)
            });
            for (agent, _) in lost {
                if !pass.is_due(self.overdue_at(view, agent, hold.is_some()), self.now) {
                    continue;
                }
                let may_stop = hold.is_none_or(|hold| {
                    let due_at = self.test_network(view, agent, hold, &mut plan);
                    pass.is_due(due_at, self.now)
                });
                plan.stopped.extend(may_stop.then(|| agent.name.clone()));
            }
        }
        plan
    }

    /// Returns when the agent is overdue. Without a hold, the rule for lost hosts first replaces the
    /// tasks that have a timeout, at its own rate.
    fn overdue_at(
        &self,
        view: &GroupView<'_>,
        agent: &CachedAgent,
        is_held: bool,
    ) -> Option<UnixMillis> {
        let cache = self.cache;
        let default = if view.checks_hosts() {
            None
        } else {
            UnreachableTimeout::Standard.duration(false)
        };
        let tasks = cache
            .work_on(&agent.name)
            .filter(|task| !task.is_stopping());
        let tasks = tasks.map(|task| match timeout(cache, task) {
            Some(own) => is_held.then_some(own),
            None if task.waits_for_agent => None,
            None => default,
        });
        let reservations = cache
            .reservations
            .iter()
            .filter(|reservation| reservation.is_on(&agent.name));
        let mut waits = tasks.chain(reservations.map(|_| default));
        let wait = waits.try_fold(Span::ZERO, |longest, next| Some(next?.max(longest)))?;
        let due_at = if is_held {
            cache
                .recovery
                .after_outages(HoldScope::Heartbeats, agent.since, wait)
        } else {
            let at = cache
                .recovery
                .deadline(HoldScope::LostHosts, agent.since, wait)?;
            cache.agent_contact.confirmed_at(at, self.now)
        };
        // The agent may be back without a new leader knowing yet, or may return with the provisioner.
        Some(due_at.max(view.state.provided_since + silent_after(self.agent_timeout)))
    }

    /// Applies the table above to an overdue agent. Returns when it may be stopped.
    fn test_network(
        &self,
        own: &GroupView<'_>,
        lost: &CachedAgent,
        hold: &RecoveryHold,
        plan: &mut LostHostPlan,
    ) -> Option<UnixMillis> {
        let quiet_at = UnixMillis::from(&hold.changed_at).max(own.state.provided_since);
        let usable = self.views.iter().filter(|view| {
            let is_local = view.group.is_some_and(|group| !group.object.spec.borrowed);
            is_local && (view.name == own.name || !own.checks_hosts())
        });
        let silent = lost.since.saturating_sub(self.agent_timeout);
        let is_stopping = !plan.stopped.is_empty() || own.count(MemberStage::Stopping) > 0;
        let newer = usable.clone().flat_map(|view| {
            let members = view.members.iter().filter(|(agent, stage)| {
                *stage == MemberStage::Registered
                    && agent.is_ready()
                    && silent < agent.meta.created_at
            });
            members.map(|(agent, _)| (view.name != own.name, agent.since, &agent.name))
        });
        if let Some((is_other_group, since, name)) = newer.min() {
            plan.kept.insert(name.clone());
            return (!is_other_group || !is_stopping)
                .then_some(quiet_at.max(since) + self.agent_timeout);
        }
        let is_starting = usable
            .clone()
            .any(|view| view.count(MemberStage::Starting) + view.count(MemberStage::Failed) > 0);
        if is_starting || is_stopping || hold.ends_at.is_some() {
            return None;
        }
        let growing = usable.filter(|view| view.headroom() > 0);
        let growing = growing
            .min_by_key(|view| (view.failed_at(self.cache, self.now), view.name != own.name));
        if let Some(view) = growing {
            plan.growing = Some(view.name.clone());
            return None;
        }
        (own.state.size() >= own.bounds.1 && !own.checks_hosts())
            .then_some(quiet_at + self.agent_timeout)
    }
}

/// Returns after how long the rule for lost hosts replaces the task, if it does.
fn timeout(cache: &ObjectCache, task: &CachedTask) -> Option<Span> {
    if task.pod.is_some() {
        let taint = Taint {
            key: UNREACHABLE_TAINT.to_owned(),
            effect: "NoExecute".to_owned(),
            ..Taint::default()
        };
        return Some(Span::from_secs(toleration_seconds(
            &cache.tolerations_of(task),
            &taint,
        )?));
    }
    let framework = cache.frameworks.get(&task.framework);
    let is_external = framework.is_some_and(|framework| framework.scheduler == Scheduler::External);
    task.unreachable_timeout.duration(is_external)
}
