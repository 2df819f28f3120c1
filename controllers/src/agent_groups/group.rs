//! What the controller remembers of a group, and how the group stands in one pass.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent_group::{
    GroupBackoff, HOST_FINALIZER, LEASE_MS, ProvisionerLease,
};

use stoa_manifests::kinds::recovery::{HoldScope, OutageCause};
use stoa_manifests::kinds::{AgentGroup, AgentPhase};

use super::ScalingPass;
use super::failure::{deadline, failure, is_starting};
use crate::allocator::Allocator;
use crate::effect::WriteOutcome;
use crate::model::{CachedAgent, ObjectKey, ObjectName, RawObject};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;
use crate::txn;

pub(super) type CachedAgentGroup = RawObject<AgentGroup>;

/// The first backoff after a host has failed. It doubles with each failure in a row.
const BACKOFF: Span = Span::from_secs(10);
const BACKOFF_MAX: Span = Span::from_mins(10);

/// A provisioner counts as running for this long after a renewal. A standby takes over sooner.
const ALIVE_FOR: Span = Span::from_ms(2 * LEASE_MS);

/// A new leader trusts a lease that is younger than this by its own clock.
const CLOCK_SKEW: Span = Span::from_mins(5);

/// The controller's memory of one group.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    /// Its agents in the cache.
    pub(super) members: BTreeSet<ObjectName>,
    /// New agents that the cache does not show yet, each with its resourceVersion once it is stored.
    pub(super) requested: BTreeMap<ObjectName, Option<u64>>,
    /// Agents whose deletion was sent, and has not been rejected.
    pub(super) deleted: BTreeSet<ObjectName>,
    /// Agents whose failure has been counted.
    failed: BTreeSet<ObjectName>,
    pub(super) backoff: Option<GroupBackoff>,
    /// When the leases of the provisioner and of its standby end.
    lease_ends_at: [UnixMillis; 2],
    /// Since when this leader has seen a provisioner without interruption.
    pub(super) provided_since: UnixMillis,
    /// Why the last new Agent was rejected.
    pub(super) rejection: Option<String>,
}

impl GroupState {
    /// Returns the number of agents that count towards the maximum.
    pub(super) fn size(&self) -> usize {
        self.members.len() + self.requested.len()
    }

    pub(super) fn observe_group(&mut self, delta: &ObjectDelta<CachedAgentGroup>, now: UnixMillis) {
        let is_same = delta
            .old
            .as_ref()
            .zip(delta.new.as_ref())
            .is_some_and(|(old, new)| old.meta.uid == new.meta.uid);
        let [old, new] = [&delta.old, &delta.new].map(|version| {
            version
                .as_ref()
                .and_then(|group| group.object.status.as_ref())
        });
        if !is_same {
            self.backoff = new.and_then(|status| status.backoff.clone());
            // It was stored while the clock was ahead.
            if self.backoff_until() > now + BACKOFF_MAX + CLOCK_SKEW {
                self.backoff = None;
            }
        }

        // A group that was created again under the same name does not inherit the old leases.
        let old = if is_same { old } else { None };
        let [old, new] = [old, new].map(|status| {
            status.map_or([None, None], |status| {
                [status.provisioner.as_ref(), status.standby.as_ref()]
            })
        });
        if self.lease_ends_at[0] <= now {
            self.provided_since = now;
        }
        for ((end, old), new) in self.lease_ends_at.iter_mut().zip(old).zip(new) {
            let is_recent = |lease: &ProvisionerLease| {
                let renewed_at = lease
                    .renewed_at
                    .as_ref()
                    .and_then(|at| UnixMillis::checked_from_timestamp(at.0));
                is_same || renewed_at.is_some_and(|at| now < at + CLOCK_SKEW)
            };
            if old != new || !is_same {
                *end = if new.is_some_and(is_recent) {
                    now + ALIVE_FOR
                } else {
                    UnixMillis::EPOCH
                };
            }
        }
    }

    /// Ends the backoff, unless the agent is of the same attempt as one that failed.
    pub(super) fn on_ready(&mut self, now: UnixMillis) {
        if self.backoff_until() <= now {
            self.backoff = None;
        }
    }

    pub(super) fn on_agent_written(&mut self, agent: &ObjectName, outcome: &WriteOutcome) {
        match (outcome, self.requested.get_mut(agent)) {
            (Ok(written), Some(version)) => {
                *version = written
                    .first()
                    .and_then(|object| object.metadata.resource_version.parse().ok());
                self.rejection = None;
            }
            (Err(rejection), Some(_)) => {
                self.requested.remove(agent);
                self.rejection = Some(rejection.message.clone());
            }
            (Err(_), None) => _ = self.deleted.remove(agent),
            (Ok(_), None) => {}
        }
    }

    fn leases<'a>(
        &self,
        group: Option<&'a CachedAgentGroup>,
        now: UnixMillis,
    ) -> [Option<&'a ProvisionerLease>; 2] {
        let status = group.and_then(|group| group.object.status.as_ref());
        let mut leases = status.map_or([None, None], |status| {
            [status.provisioner.as_ref(), status.standby.as_ref()]
        });
        for (lease, end) in leases.iter_mut().zip(self.lease_ends_at) {
            lease.take_if(|_| end <= now);
        }
        leases
    }

    fn backoff_until(&self) -> UnixMillis {
        let until = self
            .backoff
            .as_ref()
            .and_then(|backoff| backoff.until.as_ref());
        until
            .and_then(|at| UnixMillis::checked_from_timestamp(at.0))
            .unwrap_or(UnixMillis::EPOCH)
    }

    /// Counts new failures, forgets the agents that are gone, and sets the group's timers.
    pub(super) fn refresh(
        &mut self,
        cache: &ObjectCache,
        group: Option<&CachedAgentGroup>,
        pass: &mut ScalingPass,
        now: UnixMillis,
    ) {
        // A list that is newer than an agent and lacks it shows that it is already gone.
        self.requested.retain(|_, version| {
            version.is_none_or(|written| cache.agents.list_version() < written)
        });
        self.deleted.retain(|agent| self.members.contains(agent));
        self.failed.retain(|agent| self.members.contains(agent));
        let Some(group) = group else { return };
        let agents: Vec<_> = self
            .members
            .iter()
            .filter_map(|name| cache.agents.get(name))
            .collect();
        for agent in agents.into_iter().filter(|agent| !agent.meta.deleting) {
            match failure(cache, agent, &group.object.spec, now) {
                Some((reason, message)) if self.failed.insert(agent.name.clone()) => {
                    pass.record(group, (reason, true), message.clone());
                    self.back_off(reason, message, now);
                }
                None if is_starting(cache, agent, &group.object.spec) => {
                    if let Some(at) = deadline(cache, agent, &group.object.spec, now) {
                        pass.wake_at(at);
                    }
                }
                Some(_) | None => {}
            }
        }
        let ends = self.lease_ends_at.into_iter().chain([self.backoff_until()]);
        ends.filter(|at| now < *at).for_each(|at| pass.wake_at(at));
    }

    fn back_off(&mut self, reason: &str, message: String, now: UnixMillis) {
        if now < self.backoff_until() {
            return;
        }
        let before = self.backoff.as_ref().map_or(0, |backoff| backoff.failures);
        let delay = (BACKOFF * (1 << before.min(16))).min(BACKOFF_MAX);
        self.backoff = Some(GroupBackoff {
            failures: before.saturating_add(1),
            until: Some(txn::condition_time(now + delay + Span::from_ms(999))),
            reason: reason.to_owned(),
            message,
        });
    }
}

/// The stage of an agent in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberStage {
    Starting,
    /// It has registered. It may be unreachable.
    Registered,
    /// Its provider has given notice.
    Ending,
    /// Its host has failed, or no provisioner will start it.
    Failed,
    /// It is deleted, and its host is being stopped.
    Stopping,
}

/// Why a group starts no agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupBlocker {
    Deleted,
    NoProvisioner,
    LenderUnreachable,
    Backoff(UnixMillis),
    AtMaximum,
}

/// A group in one pass.
#[derive(Debug)]
pub(super) struct GroupView<'a> {
    pub(super) name: &'a ObjectName,
    /// `None` if only agents are left of it.
    pub(super) group: Option<&'a CachedAgentGroup>,
    pub(super) state: &'a GroupState,
    pub(super) members: Vec<(&'a CachedAgent, MemberStage)>,
    /// The provisioner and its standby, if they run.
    pub(super) leases: [Option<&'a ProvisionerLease>; 2],
    /// What keeps it from starting agents, other than its size.
    pub(super) blocker: Option<GroupBlocker>,
    /// The minimum and the maximum, which are zero once it is deleted.
    pub(super) bounds: (usize, usize),
    /// The number of agents that are starting, or are ready and stay.
    live: usize,
    /// Why the tasks of unreachable agents are not replaced.
    pub(super) held_by: Option<OutageCause>,
}

impl<'a> GroupView<'a> {
    pub(super) fn new(
        cache: &'a ObjectCache,
        allocator: &Allocator,
        (name, state): (&'a ObjectName, &'a GroupState),
        now: UnixMillis,
    ) -> Self {
        let group = cache
            .agent_groups
            .get(&ObjectKey::new("", name))
            .map(|group| &**group);
        let leases = state.leases(group, now);
        let spec = group
            .filter(|group| !group.meta.deleting)
            .map(|group| &group.object.spec);
        let blocker = match leases[0] {
            None => Some(GroupBlocker::NoProvisioner),
            Some(lease) if lease.lender_error.is_some() => Some(GroupBlocker::LenderUnreachable),
            Some(_) if spec.is_none() => Some(GroupBlocker::Deleted),
            Some(_) => Some(state.backoff_until())
                .filter(|at| now < *at)
                .map(GroupBlocker::Backoff),
        };
        let has_provider =
            blocker.is_none_or(|blocker| matches!(blocker, GroupBlocker::Backoff(_)));
        let stage = |agent: &CachedAgent| match agent.phase {
            _ if agent.meta.deleting || state.deleted.contains(&agent.name) => {
                MemberStage::Stopping
            }
            _ if group
                .is_some_and(|group| failure(cache, agent, &group.object.spec, now).is_some()) =>
            {
                MemberStage::Failed
            }
            AgentPhase::Registering if !has_provider && agent.provisioning().is_none() => {
                MemberStage::Failed
            }
            _ if agent.ends_at().is_some() => MemberStage::Ending,
            AgentPhase::Registering => MemberStage::Starting,
            _ if spec.is_some_and(|spec| is_starting(cache, agent, spec)) => MemberStage::Starting,
            AgentPhase::Ready | AgentPhase::Unreachable => MemberStage::Registered,
        };
        let agents = state
            .members
            .iter()
            .filter_map(|name| cache.agents.get(name));
        let members: Vec<_> = agents.map(|agent| (&**agent, stage(agent))).collect();
        let live = members.iter().filter(|(agent, stage)| {
            matches!(stage, MemberStage::Starting | MemberStage::Registered)
                && agent.phase != AgentPhase::Unreachable
                && !allocator.is_retiring(&agent.name)
        });
        Self {
            held_by: cache.recovery.held_by(HoldScope::LostHosts),
            live: live.count() + state.requested.len(),
            bounds: spec.map_or((0, 0), |spec| (spec.min as usize, spec.max as usize)),
            name,
            group,
            state,
            members,
            leases,
            blocker,
        }
    }

    /// Returns the number of agents in this stage.
    pub(super) fn count(&self, wanted: MemberStage) -> usize {
        let unseen = if wanted == MemberStage::Starting {
            self.state.requested.len()
        } else {
            0
        };
        self.members
            .iter()
            .filter(|(_, stage)| *stage == wanted)
            .count()
            + unseen
    }

    /// Returns how many agents may be added. None is before the group has its finalizer.
    pub(super) fn headroom(&self) -> usize {
        let is_protected = self.group.is_some_and(|group| {
            group
                .meta
                .finalizers
                .iter()
                .any(|finalizer| finalizer == HOST_FINALIZER)
        });
        if self.blocker.is_none() && is_protected {
            self.bounds.1.saturating_sub(self.state.size())
        } else {
            0
        }
    }

    /// Returns when the group last failed, if other groups should still go first. That lasts until each
    /// could have timed out in turn, or the first would be tried again before the last.
    pub(super) fn failed_at(&self, cache: &ObjectCache, now: UnixMillis) -> Option<UnixMillis> {
        if self.count(MemberStage::Ending) > 0 {
            return Some(UnixMillis::EPOCH);
        }
        self.state.backoff.as_ref()?;
        let timeouts = cache
            .agent_groups
            .iter()
            .map(|group| group.object.spec.start_timeout());
        let memory = timeouts.fold(BACKOFF_MAX, Span::saturating_add);
        Some(self.state.backoff_until()).filter(|until| now < until.saturating_add(memory))
    }

    /// Whether its provisioner reports the hosts that have ended.
    pub(super) fn checks_hosts(&self) -> bool {
        self.leases[0].is_some_and(|lease| lease.checks_hosts)
    }

    /// Returns how many agents to add for the minimum.
    pub(super) fn below_min(&self) -> usize {
        self.bounds.0.saturating_sub(self.live).min(self.headroom())
    }
}
