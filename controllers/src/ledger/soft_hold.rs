//! `SoftHold`: free capacity on an agent that only some tasks may take. Unlike a reservation it is
//! not charged, and it may exceed what is free.

use manifests::resources::Resources;

use super::{AgentAccount, Ledger};
use crate::model::{ObjectKey, ObjectName};

/// Who a soft hold is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SoftHoldOwner {
    /// The guarantee of this pool, which does not lend it.
    Guarantee(ObjectName),
    /// The starved task or gang of this framework.
    Starved(ObjectKey),
    /// The DaemonSets whose Pods a new agent of a group has yet to get.
    Daemons,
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
    pub backfill_until_ms: Option<u64>,
}

impl AgentAccount {
    /// Returns the soft holds on this agent.
    #[must_use]
    pub(crate) fn soft_holds(&self) -> &[SoftHold] {
        &self.soft_holds
    }
}

impl Ledger {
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
