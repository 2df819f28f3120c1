//! `SoftHold`: free capacity on an agent that only some tasks may take. Unlike a reservation it is
//! not charged, and it may exceed what is free.

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::{AgentAccount, Ledger};
use crate::model::{ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// Who a soft hold is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SoftHoldOwner {
    /// The guarantee of this pool, which does not lend it.
    Guarantee(ObjectName),
    /// A starved task or gang.
    Starved(StarvedId),
    /// The DaemonSets whose Pods a new agent of a group has yet to get.
    Daemons,
}

/// Identifies a starved task or gang.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StarvedId {
    /// Its framework.
    pub framework: ObjectKey,
    /// The number of the framework's starved units that are ahead of it.
    pub rank: usize,
}

/// Capacity that is kept free on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SoftHold {
    /// Who the capacity is for.
    pub owner: SoftHoldOwner,
    /// The pool that will be charged for it.
    pub pool: ObjectName,
    /// The held scalars.
    pub resources: Resources,
    /// Tasks that end by this time may use the capacity meanwhile.
    pub backfill_until: Option<UnixMillis>,
    /// Without such a time, tasks that give way within this long may use it.
    pub backfill_duration: Span,
    /// What time limits will free before the capacity is needed.
    pub ending: Resources,
}

impl SoftHold {
    /// Returns a hold that nothing may backfill.
    pub(crate) fn new(owner: SoftHoldOwner, pool: ObjectName, resources: Resources) -> Self {
        Self {
            owner,
            pool,
            resources,
            backfill_until: None,
            backfill_duration: Span::ZERO,
            ending: Resources::default(),
        }
    }

    /// Returns the part that must be free already.
    pub(crate) fn needed_now(&self) -> Resources {
        self.resources.saturating_sub(&self.ending)
    }
}

impl AgentAccount {
    /// Returns the soft holds on this agent.
    #[must_use]
    pub(crate) fn soft_holds(&self) -> &[SoftHold] {
        &self.soft_holds
    }
}

impl Ledger {
    /// Notes that a task has freed `amount`, which the agent's holds must no longer count on as well.
    pub(crate) fn record_task_end(&mut self, agent: &ObjectName, amount: &Resources) {
        let account = self.accounts.get_mut(agent).into_iter();
        for hold in account.flat_map(|account| &mut account.soft_holds) {
            hold.ending = hold.ending.saturating_sub(amount);
        }
    }

    /// Sets or clears the owner's soft hold on an agent.
    pub(crate) fn set_soft_hold(
        &mut self,
        agent: &ObjectName,
        owner: &SoftHoldOwner,
        hold: Option<SoftHold>,
    ) {
        let Some(account) = self.accounts.get_mut(agent) else {
            return;
        };
        let holds = &mut account.soft_holds;
        let known = holds.iter().position(|known| known.owner == *owner);
        let before = known.map(|at| holds.remove(at));
        let may_free = before.is_some() && before != hold;
        holds.extend(hold);
        if may_free {
            self.mark_changed(agent);
        }
    }
}
