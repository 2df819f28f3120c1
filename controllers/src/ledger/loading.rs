//! While a new leader lists the tasks, an agent's free capacity is computed once, and not for each task.

use super::{AgentAccount, Ledger};
use crate::model::ObjectName;

impl Ledger {
    /// Nothing must be placed until [`Self::finish_loading`].
    pub(crate) const fn start_loading(&mut self) {
        self.is_loading = true;
    }

    /// Brings the free capacity of all agents up to date.
    pub(crate) fn finish_loading(&mut self) {
        if std::mem::take(&mut self.is_loading) {
            let agents: Vec<_> = self.iter().map(|(agent, _)| agent.clone()).collect();
            for agent in &agents {
                self.update_account(agent, false, |_| {});
            }
        }
    }

    /// Returns the account, if it may be charged without an update of what is derived from it. The
    /// sums of unused reservations must see every change.
    pub(super) fn loading_account(&mut self, agent: &ObjectName) -> Option<&mut AgentAccount> {
        if !self.is_loading {
            return None;
        }
        self.accounts
            .get_mut(agent)
            .filter(|account| account.holds().is_empty())
    }
}
