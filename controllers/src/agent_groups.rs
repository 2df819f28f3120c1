//! `AgentGroupController`: adds agents to groups when work waits, and removes idle ones.
//!
//! A pass places the waiting work on the existing agents, on those that are starting, and on new
//! ones from the groups' templates (`plan.rs`). It then creates an Agent for each new one, and deletes
//! those that have failed or that nothing needs (`removal.rs`). `stoa provision` starts and stops
//! their hosts.
//!
//! An agent counts towards its group's maximum from the decision to create it until its host has
//! stopped. One that has work is deleted only if its host is gone or lost (`lost_hosts.rs`).
//!
//! The same plan moves a gang whose domain cannot take all its members (`split_gangs.rs`), also in a
//! cluster without groups.

mod demand;
mod ending_replicas;
mod failure;
mod group;
mod lost_hosts;
mod notes;
mod plan;
mod removal;
mod reserving;
mod slot;
mod split_gangs;
mod status;
mod template;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::json;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::agent_group::HOST_FINALIZER;

use self::ending_replicas::EndingReplicas;
use self::group::{CachedAgentGroup, GroupState, GroupView};
use self::lost_hosts::LostHosts;
pub(crate) use self::notes::ScalingNotes;
use self::plan::CapacityPlanner;
use self::removal::{LeavingAgent, RemovalPass};
use self::reserving::ReservationWrites;
use self::split_gangs::{SplitGangs, may_be_split};
use crate::allocator::Allocator;
use crate::effect::{EventRecord, QueuedWrite, WriteOutcome, WriteTag};
use crate::model::{CachedAgent, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta, object_ref};
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;
use crate::time::UnixMillis;
use crate::txn;

/// Minimum interval between passes.
const PASS_INTERVAL: Span = Span::from_ms(200);

/// The interval grows by a millisecond for this many checks of a task against an agent.
const CHECKS_PER_MS: u64 = 200;

/// Delay before the next pass after a write was rejected.
const RETRY_DELAY: Span = Span::from_secs(1);

/// Scales all AgentGroups.
#[derive(Debug, Default)]
pub(crate) struct AgentGroupController {
    /// By name. An entry lasts while the group or one of its agents exists.
    groups: BTreeMap<ObjectName, GroupState>,
    /// Since when each agent has had no work, and no waiting work has needed it.
    pub(crate) idle_since: BTreeMap<ObjectName, UnixMillis>,
    /// The objects with a write in flight.
    writing: BTreeSet<ObjectRef>,
    pub(crate) reservation_writes: ReservationWrites,
    split_gangs: SplitGangs,
    notes: ScalingNotes,
    /// What the names of new agents are derived from: the epoch, the run and a counter.
    name_seed: (u64, u64, u64),
    agent_timeout: Span,
    is_stale: bool,
    next_pass: UnixMillis,
    timer_at: Option<UnixMillis>,
}

/// The result of a pass.
#[derive(Debug, Default)]
pub(crate) struct ScalingPass {
    pub writes: Vec<QueuedWrite>,
    pub records: Vec<EventRecord>,
    /// Whether the explanations of waiting work are outdated.
    pub has_new_notes: bool,
    timer_at: Option<UnixMillis>,
}

impl ScalingPass {
    fn wake_at(&mut self, at: UnixMillis) {
        self.timer_at = Some(self.timer_at.map_or(at, |known| known.min(at)));
    }

    /// Whether the time has come. If it is yet to come, a pass runs then.
    fn is_due(&mut self, at: Option<UnixMillis>, now: UnixMillis) -> bool {
        if let Some(at) = at.filter(|at| now < *at) {
            self.wake_at(at);
        }
        at.is_some_and(|at| at <= now)
    }

    fn record(
        &mut self,
        group: &CachedAgentGroup,
        (reason, warning): (&'static str, bool),
        message: String,
    ) {
        self.records.push(EventRecord {
            kind: "AgentGroup",
            namespace: String::new(),
            name: group.key.name.to_string(),
            uid: group.meta.uid.clone(),
            framework: None,
            warning,
            reason,
            message,
        });
    }

    /// Queues a write, unless one for the object is in flight.
    fn write(
        &mut self,
        writing: &mut BTreeSet<ObjectRef>,
        about: ObjectRef,
        operations: Vec<TransactionOperation>,
    ) {
        if writing.insert(about.clone()) {
            self.writes.push(QueuedWrite::background(
                WriteTag::AgentGroup(about),
                operations,
            ));
        }
    }
}

impl AgentGroupController {
    pub(crate) fn new(epoch: u64, run: u64, agent_timeout: Span) -> Self {
        Self {
            name_seed: (epoch, run, 0),
            agent_timeout,
            ..Self::default()
        }
    }

    /// Returns what the groups do for waiting work.
    pub(crate) const fn notes(&self) -> &ScalingNotes {
        &self.notes
    }

    /// Requests a pass after a change that the cache does not show.
    pub(crate) fn invalidate(&mut self) {
        self.is_stale |= !self.groups.is_empty() || !self.split_gangs.is_empty();
    }

    /// Handles a cache change.
    pub(crate) fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::AgentGroup(delta) = change {
            let state = self
                .groups
                .entry(delta.latest().key.name.clone())
                .or_default();
            state.observe_group(delta, now);
        } else if let CacheChange::Agent(delta) = change {
            self.observe_agent(delta, cache, now);
        } else if let CacheChange::Task(delta) = change {
            // A short task may start and end between two passes.
            let active = delta
                .versions()
                .filter(|task| task.is_active() && !task.is_daemon());
            for agent in active.filter_map(|task| task.agent.as_ref()) {
                self.idle_since.remove(agent);
            }
            self.is_stale |= delta.new.as_deref().is_some_and(may_be_split);
        } else if let CacheChange::Lease(_) | CacheChange::RecoveryState(_) | CacheChange::Job(_) =
            change
        {
            return;
        }
        self.invalidate();
    }

    fn observe_agent(
        &mut self,
        delta: &ObjectDelta<CachedAgent>,
        cache: &ObjectCache,
        now: UnixMillis,
    ) {
        let agent = delta.latest();
        for version in delta.versions() {
            let Some(host) = &version.member else {
                continue;
            };
            let state = self.groups.entry(host.group.clone()).or_default();
            state.requested.remove(&agent.name);
            if delta.new.as_ref() == Some(version) {
                state.members.insert(agent.name.clone());
            } else {
                state.members.remove(&agent.name);
            }
            if let Some(old) = &delta.old
                && let Some(new) = &delta.new
                && let Some(group) = cache.agent_groups.get(&ObjectKey::new("", &host.group))
                && new.phase == AgentPhase::Ready
                && failure::is_starting(cache, old, &group.object.spec)
                && !failure::is_starting(cache, new, &group.object.spec)
            {
                state.on_ready(now);
            }
        }
        if delta.new.is_none() {
            self.idle_since.remove(&agent.name);
        }
    }

    /// Handles the result of a write.
    pub(crate) fn on_write_result(
        &mut self,
        about: &ObjectRef,
        outcome: &WriteOutcome,
        now: UnixMillis,
    ) {
        self.writing.remove(about);
        if let Err(rejection) = outcome.as_ref() {
            let code = rejection.code;
            let message = &rejection.message;
            tracing::debug!(?about, code, message, "write rejected");
            let delay = if code == 409 { Span::ZERO } else { RETRY_DELAY };
            self.next_pass = self.next_pass.max(now + delay);
        }
        if about.resource_type.kind == "Agent" {
            self.groups
                .values_mut()
                .for_each(|state| state.on_agent_written(&about.key.name, outcome));
        }
        self.invalidate();
    }

    /// Handles the result of a reconciler's write.
    pub(crate) fn on_reconciled(&mut self, about: &ObjectRef, outcome: &WriteOutcome) {
        if self.reservation_writes.on_result(about, outcome) {
            self.invalidate();
        }
    }

    /// Returns the time of the next pass.
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        let due_at = if self.is_stale {
            Some(UnixMillis::EPOCH)
        } else {
            self.timer_at
        };
        due_at.map(|at| at.max(self.next_pass))
    }

    /// Runs a pass if one is due.
    pub(crate) fn run_pass(
        &mut self,
        cache: &ObjectCache,
        allocator: &mut Allocator,
        waiting: (&SchedulingQueue, &Preemptor),
        now: UnixMillis,
    ) -> Option<ScalingPass> {
        self.next_wake().filter(|at| *at <= now)?;
        let mut pass = ScalingPass::default();
        self.refresh_groups(cache, &mut pass, now);
        let split = self.split_gangs.due(cache, waiting, &mut pass, now);
        let views: Vec<GroupView<'_>> = self
            .groups
            .iter()
            .map(|(name, state)| GroupView::new(cache, allocator, (name, state), now))
            .collect();
        let planner = CapacityPlanner::new(cache, allocator, &views, now);
        let plan = planner.run(waiting, &EndingReplicas::of(cache), split);
        for gang in &plan.ready_to_move {
            self.split_gangs.evict(cache, gang, &mut pass, now);
        }
        let mut removal =
            RemovalPass::new(cache, allocator, (&plan.needed, &mut self.idle_since), now);
        let lost = LostHosts {
            cache,
            views: &views,
            agent_timeout: self.agent_timeout,
            now,
        };
        let lost = lost.plan(|agent| removal.has_data(agent), &mut pass);
        let removable = views
            .iter()
            .flat_map(|view| removal.removable(view))
            .collect();
        let leaving: Vec<_> = views
            .iter()
            .flat_map(|view| removal.select(view, &lost, &mut pass))
            .collect();
        let mut requested = Vec::new();
        for (at, (view, outcome)) in views.iter().zip(&plan.groups).enumerate() {
            let Some(group) = view.group else { continue };
            let for_test = usize::from(lost.growing.as_ref() == Some(view.name));
            let count = outcome.added.max(view.below_min()).max(for_test);
            let names: Vec<ObjectName> = (0..count)
                .map(|_| next_name(&mut self.name_seed, view.name))
                .collect();
            request_agents(group, &names, &mut self.writing, &mut pass);
            requested.push((view.name.clone(), names));
            if let Some(operation) =
                status::group_write(view, (outcome, plan.mismatched.get(&at)), count, now)
            {
                pass.write(&mut self.writing, object_ref(group), vec![operation]);
            }
        }
        let notes = ScalingNotes::new(&views, &plan);
        pass.has_new_notes = std::mem::replace(&mut self.notes, notes) != self.notes;
        drop(views);
        allocator.parts().ledger.set_removable(removable);
        self.remove(cache, allocator, &leaving, &mut pass);
        self.remember(requested);
        (self.is_stale, self.timer_at) = (false, pass.timer_at);
        self.next_pass = now + PASS_INTERVAL + Span::from_ms(plan.checks / CHECKS_PER_MS);
        Some(pass)
    }

    /// Brings each group's state up to date, and forgets the groups of which nothing is left.
    fn refresh_groups(&mut self, cache: &ObjectCache, pass: &mut ScalingPass, now: UnixMillis) {
        self.groups.retain(|name, state| {
            let group = cache.agent_groups.get(&ObjectKey::new("", name));
            state.refresh(cache, group.map(|group| &**group), pass, now);
            group.is_some() || state.size() > 0
        });
    }

    /// Closes the agents that leave, and deletes those that are ready for it.
    fn remove(
        &mut self,
        cache: &ObjectCache,
        allocator: &mut Allocator,
        leaving: &[LeavingAgent<'_>],
        pass: &mut ScalingPass,
    ) {
        let closed = leaving
            .iter()
            .map(|candidate| candidate.agent.name.clone())
            .collect();
        pass.writes.extend(allocator.set_retiring(cache, closed));
        let is_current = self.reservation_writes.are_observed(cache);
        for candidate in leaving
            .iter()
            .filter(|candidate| candidate.may_delete(allocator))
        {
            if is_current && !self.writing.contains(&object_ref(candidate.agent)) {
                let state = self.groups.entry(candidate.group.clone()).or_default();
                state.deleted.insert(candidate.agent.name.clone());
                candidate.delete(cache, &mut self.writing, pass);
            }
        }
    }

    /// Counts the new agents of this pass until the cache shows them.
    fn remember(&mut self, requested: Vec<(ObjectName, Vec<ObjectName>)>) {
        for (group, names) in requested {
            let state = self.groups.entry(group).or_default();
            state
                .requested
                .extend(names.into_iter().map(|name| (name, None)));
        }
    }
}

/// Returns a name that no earlier host has had, so that its token and its stop command concern only
/// this one.
fn next_name(seed: &mut (u64, u64, u64), group: &str) -> ObjectName {
    seed.2 += 1;
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    let hash = hasher.finish();
    let digits = b"0123456789abcdefghjkmnpqrstvwxyz";
    let suffix = (0..7).map(|at| char::from(digits[(hash >> (5 * at)) as usize % digits.len()]));
    format!("{group}-{}", suffix.collect::<String>()).into()
}

fn request_agents(
    group: &CachedAgentGroup,
    names: &[ObjectName],
    writing: &mut BTreeSet<ObjectRef>,
    pass: &mut ScalingPass,
) {
    for name in names {
        let agent = group.object.new_agent(name);
        let body = json!(agent);
        let about = object_ref(&<CachedAgent as crate::model::Cacheable>::parse(
            agent,
            UnixMillis::EPOCH,
        ));
        let create = TransactionOperation {
            target: txn::object_target(&about),
            subresource: None,
            verb: TransactionVerb::Create,
            body,
        };
        pass.write(writing, about, vec![create]);
    }
    if let [first, rest @ ..] = names {
        let more = (!rest.is_empty()).then(|| format!(" and {} more", rest.len()));
        pass.record(
            group,
            ("ScaledUp", false),
            format!("starting agent {first}{}", more.unwrap_or_default()),
        );
    }
}

/// Returns the finalizers without the one that waits for hosts.
fn other_finalizers(all: &[String]) -> Vec<&String> {
    all.iter()
        .filter(|finalizer| *finalizer != HOST_FINALIZER)
        .collect()
}
