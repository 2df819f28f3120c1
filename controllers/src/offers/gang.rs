//! Finds agents for a gang of unequal tasks that did not fit one task after another.

use super::binding::BindContext;
use super::round::AllocationRound;
use crate::ledger::is_within;
use crate::model::{ObjectName, sum_scalars};
use crate::placement::{PackingResult, PackingSlot, check_fit, pack};

/// Number of least loaded agents with capacity for a member that are considered, besides one for
/// each member.
const AGENTS_MAX: usize = 256;

impl AllocationRound<'_> {
    /// Returns an agent for each member such that all fit. Returns `None` if the members are all
    /// alike, because the order in which they were placed then made no difference.
    pub(super) fn pack_gang(&self, context: &BindContext<'_>) -> Option<Vec<ObjectName>> {
        let (members, ledger, pool) = (context.members, &self.allocator.ledger, &context.pool.name);
        let first = members.first()?;
        if members.iter().all(|member| member.is_like(first)) {
            return None;
        }
        let buckets = ledger.load_buckets();
        let buckets = buckets.filter(|bucket| {
            members
                .iter()
                .any(|member| bucket.may_fit(&member.resources))
        });
        let slots = buckets
            .flat_map(|bucket| bucket.ascending(None))
            .filter_map(|(_, name)| {
                let (agent, account) = (self.cache.agents.get(name)?, ledger.account(name));
                let own = account
                    .holds()
                    .iter()
                    .filter(|(_, held)| is_within(pool, &held.pool));
                let mut free: Vec<_> = own
                    .map(|(key, _)| account.free(&Some(key.clone())).into_owned())
                    .collect();
                free.push(context.bypass.leave(account, pool, &account.free(&None)));
                PackingSlot::new(name, sum_scalars(&free), members, |member| {
                    let request = member.placement(self.cache, context.pool, &context.bypass);
                    check_fit(self.cache, agent, account, &request, self.now_ms).is_ok()
                })
            });
        let slots: Vec<PackingSlot<'_>> = slots.take(AGENTS_MAX + members.len()).collect();
        match pack(members, &slots) {
            PackingResult::Packed(agents) => Some(agents.into_iter().cloned().collect()),
            PackingResult::Impossible | PackingResult::Undecided => None,
        }
    }
}
