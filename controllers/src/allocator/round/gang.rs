//! Finds agents for a gang whose tasks cannot simply be placed one after another: they need one
//! domain, or are unequal.

use super::AllocationRound;
use super::binding::{BindContext, BindFailure};
use crate::model::sum_scalars;
use crate::placement::{GangTopology, PackingResult, PackingSlot, check_fit, pack_anywhere};

/// Number of least loaded agents with capacity for a member that are considered, besides one for
/// each member.
const AGENTS_MAX: usize = 256;

impl<'a> AllocationRound<'a> {
    /// Places all members or none.
    pub(super) fn place_gang(&mut self, context: &BindContext<'_>) -> Result<(), BindFailure> {
        let members = context.members;

        // The gang must share one domain, such as a rack. Its first task could pick one that is
        // too small for the rest, so try each domain for the whole gang.
        if let Some(topology) = GangTopology::of(members) {
            let slots = self.free_slots(context, usize::MAX);
            for (domain, slots) in topology.domains(members, &slots) {
                let packed = pack_anywhere(members, &slots);
                if packed == PackingResult::Impossible {
                    continue;
                }
                // Choosing one agent after another also follows the tasks' preferences.
                let confined = topology.confine(members, domain);
                if self.place_members(context, &confined, &[]).is_ok()
                    || self.place_packed(context, &packed).is_ok()
                {
                    return Ok(());
                }
            }
        }

        let placed = self.place_members(context, members, &[]);
        // The order makes no difference to members that are all alike.
        if placed != Err(BindFailure::Capacity)
            || members.iter().all(|member| member.is_like(&members[0]))
        {
            return placed;
        }

        // A small member may have taken the only agent that fits a large one. Search for an
        // assignment of all members together.
        let slots = self.free_slots(context, AGENTS_MAX + members.len());
        self.place_packed(context, &pack_anywhere(members, &slots))
    }

    /// Places the members on the agents that the search has assigned, if it found any.
    fn place_packed(
        &mut self,
        context: &BindContext<'_>,
        packed: &PackingResult<'_>,
    ) -> Result<(), BindFailure> {
        match packed {
            PackingResult::Packed(agents) => self.place_members(context, context.members, agents),
            PackingResult::Impossible | PackingResult::Undecided => Err(BindFailure::Capacity),
        }
    }

    /// Returns the `count` least loaded agents on which some member fits.
    fn free_slots(&self, context: &BindContext<'_>, count: usize) -> Vec<PackingSlot<'a>> {
        let members = context.members;
        let ledger = self.allocator.ledger();
        let pool = &context.pool.name;
        let buckets = ledger.load_buckets();
        let buckets = buckets.filter(|bucket| {
            members
                .iter()
                .any(|member| bucket.may_fit(&member.resources))
        });
        let slots = buckets
            .flat_map(|bucket| bucket.ascending(None))
            .filter_map(|(_, name)| {
                let agent = self.cache.agents.get(name)?;
                let account = ledger.account(name);
                let without_offers = self.account_for(context, name);
                let account = without_offers.as_ref().unwrap_or(account);

                // The gang can use its pool's reservations, and the unreserved resources that are
                // not held against it.
                let own = account
                    .holds()
                    .iter()
                    .filter(|(_, held)| held.serves(pool, Some(&context.framework.key)));
                let mut free: Vec<_> = own
                    .map(|(key, _)| account.free(&Some(key.clone())).into_owned())
                    .collect();
                free.push(context.bypass.leave(account, pool, &account.free(&None)));
                PackingSlot::new(agent, sum_scalars(&free), members, |member| {
                    let request = member.placement(self.cache, context.pool, &context.bypass);
                    check_fit(self.cache, agent, account, &request, self.now).is_ok()
                })
            });
        slots.take(count).collect()
    }
}
