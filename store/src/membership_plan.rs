//! The rule for every change of the voters or the leader: it must leave a working majority.
//!
//! Raft uses a new membership as soon as the leader has appended it. A change that leaves no
//! majority therefore never commits, and cannot be undone. etcd has a similar rule, as
//! `--strict-reconfig-check`.

use std::collections::{BTreeMap, BTreeSet};

use crate::item::NodeId;
use crate::membership_refusal::{MembershipRefusal, VoterShortfall};

#[cfg(test)]
mod tests;

/// What the leader has learned about a member since a change was requested. Older evidence does not
/// count, because the member may have died a moment ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberHealth {
    /// It has responded, and has stored the entries that were committed before the request.
    CaughtUp,
    /// It has responded, but lacks entries.
    Behind,
    /// It still has time to respond.
    Awaited,
    /// It has not responded in time.
    Unreachable,
}

/// A member, as the leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct ObservedMember {
    pub(crate) name: String,
    pub(crate) health: MemberHealth,
}

/// The membership, as the leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct ObservedMembership {
    /// The voters. During a change there are two sets, the new one last.
    pub(crate) configs: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub(crate) members: BTreeMap<NodeId, ObservedMember>,
}

/// A change that can affect the quorum. Adding a learner and announcing an address cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumChange {
    /// Makes a learner a voter, in place of any voter with the same name.
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
}

/// What the leader does for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipPlan {
    /// The change has already been made.
    Unchanged,
    /// Switches to these voters in one joint change. Former voters do not stay as learners.
    SetVoters(BTreeSet<NodeId>),
    RemoveLearner(NodeId),
    Transfer(NodeId),
}

impl ObservedMembership {
    /// Plans the change, unless it would stop the writes.
    pub(crate) fn plan(&self, change: QuorumChange) -> Result<MembershipPlan, MembershipRefusal> {
        match change {
            QuorumChange::Promote(id) => self.plan_promotion(id),
            QuorumChange::Remove(id) => self.plan_removal(id),
            QuorumChange::Transfer(id) => self.plan_transfer(id),
        }
    }

    fn plan_promotion(&self, id: NodeId) -> Result<MembershipPlan, MembershipRefusal> {
        let learner = self.member(id)?;
        let mut voters = self.voters();
        if voters.contains(&id) {
            return Ok(MembershipPlan::Unchanged);
        }
        learner.ensure_caught_up()?;
        voters.retain(|voter| !self.member(*voter).is_ok_and(|it| it.name == learner.name));
        voters.insert(id);
        self.ensure_quorum(&voters)?;
        Ok(MembershipPlan::SetVoters(voters))
    }

    fn plan_removal(&self, id: NodeId) -> Result<MembershipPlan, MembershipRefusal> {
        self.member(id)?;
        if !self.configs.iter().any(|voters| voters.contains(&id)) {
            return Ok(MembershipPlan::RemoveLearner(id));
        }
        let mut voters = self.voters();
        voters.remove(&id);
        if voters.is_empty() {
            return Err(MembershipRefusal::LastVoter);
        }
        self.ensure_quorum(&voters)?;
        Ok(MembershipPlan::SetVoters(voters))
    }

    /// The leader accepts no writes once a transfer has started, whether or not the target responds.
    fn plan_transfer(&self, id: NodeId) -> Result<MembershipPlan, MembershipRefusal> {
        let target = self.member(id)?;
        let voters = self.voters();
        if !voters.contains(&id) {
            return Err(MembershipRefusal::NotVoter(target.name.clone()));
        }
        target.ensure_caught_up()?;
        self.ensure_quorum(&voters)?;
        Ok(MembershipPlan::Transfer(id))
    }

    /// The rule. A majority of the present voters must respond, or the change cannot commit. A
    /// majority of the voters in `goal` must have caught up, or writes would wait for them.
    fn ensure_quorum(&self, goal: &BTreeSet<NodeId>) -> Result<(), MembershipRefusal> {
        for voters in &self.configs {
            let present = self.shortfall(voters);
            if present.responding() < present.needed() {
                return Err(MembershipRefusal::NoQuorum(present));
            }
        }
        // Dropping unreachable voters never hurts. If writes then wait for a voter that is behind,
        // they did so before.
        let is_unreachable = |id: &NodeId| {
            let member = self.member(*id);
            member.is_ok_and(|it| it.health == MemberHealth::Unreachable)
        };
        let is_harmless = self.voters().difference(goal).all(is_unreachable);
        let future = self.shortfall(goal);
        if is_harmless || future.responding() - future.behind.len() >= future.needed() {
            Ok(())
        } else {
            Err(MembershipRefusal::WouldLoseQuorum(future))
        }
    }

    fn shortfall(&self, voters: &BTreeSet<NodeId>) -> VoterShortfall {
        let mut shortfall = VoterShortfall {
            voters: voters.len(),
            unreachable: Vec::new(),
            behind: Vec::new(),
        };
        for voter in voters.iter().filter_map(|id| self.members.get(id)) {
            match voter.health {
                MemberHealth::CaughtUp => {}
                MemberHealth::Behind => shortfall.behind.push(voter.name.clone()),
                MemberHealth::Awaited | MemberHealth::Unreachable => {
                    shortfall.unreachable.push(voter.name.clone());
                }
            }
        }
        shortfall
    }

    /// The voters once any change in progress has committed.
    fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.last().cloned().unwrap_or_default()
    }

    fn member(&self, id: NodeId) -> Result<&ObservedMember, MembershipRefusal> {
        let member = self.members.get(&id);
        member.ok_or(MembershipRefusal::UnknownMember(id))
    }
}

impl ObservedMember {
    fn ensure_caught_up(&self) -> Result<(), MembershipRefusal> {
        match self.health {
            MemberHealth::CaughtUp => Ok(()),
            MemberHealth::Behind => Err(MembershipRefusal::TargetBehind(self.name.clone())),
            MemberHealth::Awaited | MemberHealth::Unreachable => {
                Err(MembershipRefusal::TargetUnreachable(self.name.clone()))
            }
        }
    }
}
