//! The rule for every change of the voters or the leader: it must leave a working majority.
//!
//! Raft uses a new membership as soon as the leader has appended it. A change that leaves no
//! majority therefore never commits, and cannot be undone. etcd has a similar rule, as
//! `--strict-reconfig-check`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::error::TxnError;
use crate::item::NodeId;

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

/// Why the leader refuses a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MembershipRefusal {
    #[error("no member has id {0}")]
    UnknownMember(NodeId),
    #[error("the last voter cannot be removed")]
    LastVoter,
    #[error("leadership can only go to a voter, and {0} is a learner: see `stoa member list`")]
    NotVoter(String),
    #[error("{0} is unreachable: start it or fix its network, then retry")]
    TargetUnreachable(String),
    #[error(
        "{0} has not caught up yet: retry when `stoa member list` shows its APPLIED near the leader's"
    )]
    TargetBehind(String),
    #[error(
        "the cluster has no quorum: {0}. Start the unreachable servers. If they are permanently \
         lost, see `stoa member recover --help`"
    )]
    NoQuorum(VoterShortfall),
    #[error("it would leave no quorum: {0}. {advice}", advice = .0.advice())]
    WouldLoseQuorum(VoterShortfall),
    #[error(
        "a server of this name is running: choose another --name, or stop that server first if the \
         new one is to replace it"
    )]
    NameInUse,
    #[error("this member still runs at {0}")]
    StillRunning(String),
    #[error("another membership change is in progress: retry when it has committed")]
    InProgress,
    #[error("{0} did not take over in time: see `stoa member list` for the current leader")]
    TransferTimedOut(String),
}

/// A set of voters of which too few work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VoterShortfall {
    voters: usize,
    unreachable: Vec<String>,
    behind: Vec<String>,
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

impl MembershipRefusal {
    /// Returns true if the refusal may end once more members have responded or caught up.
    pub(crate) fn depends_on_health(&self) -> bool {
        match self {
            Self::TargetUnreachable(_)
            | Self::TargetBehind(_)
            | Self::NoQuorum(_)
            | Self::WouldLoseQuorum(_) => true,
            Self::UnknownMember(_)
            | Self::LastVoter
            | Self::NotVoter(_)
            | Self::NameInUse
            | Self::StillRunning(_)
            | Self::InProgress
            | Self::TransferTimedOut(_) => false,
        }
    }
}

impl From<MembershipRefusal> for TxnError {
    /// The leader sends this to the replica that received the request. It has no variant for each
    /// refusal, because a replica of an earlier release could not decode one.
    fn from(refusal: MembershipRefusal) -> Self {
        if let MembershipRefusal::UnknownMember(id) = refusal {
            return Self::UnknownMember(id);
        }
        Self::Membership(refusal.to_string())
    }
}

impl VoterShortfall {
    fn needed(&self) -> usize {
        self.voters / 2 + 1
    }

    fn responding(&self) -> usize {
        self.voters - self.unreachable.len()
    }

    fn advice(&self) -> String {
        match self.unreachable.first() {
            Some(name) => format!(
                "First start the unreachable servers, or remove them: `stoa member remove {name}`"
            ),
            None => "Retry when `stoa member list` shows that all have caught up".to_owned(),
        }
    }
}

impl fmt::Display for VoterShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} voters must work", self.needed(), self.voters)?;
        let mut conjunction = ", but";
        for (names, state) in [
            (&self.unreachable, "unreachable"),
            (&self.behind, "behind the leader"),
        ] {
            let verb = match names.len() {
                0 => continue,
                1 => "is",
                _ => "are",
            };
            write!(f, "{conjunction} {} {verb} {state}", names.join(", "))?;
            conjunction = " and";
        }
        Ok(())
    }
}
