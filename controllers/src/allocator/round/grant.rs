//! Decides the size of offers to external frameworks. An offer normally covers a whole agent. While
//! built-in frameworks also have pending tasks, offers grow in slices of an agent, so that one slow
//! scheduler cannot hold the whole cluster for 30 s.

use std::ops::Bound;

use stoa_manifests::resources::{CPUS, Milli, Ranges, Resources};

use super::AllocationRound;
use crate::allocator::externals::OfferRecipient;
use crate::ledger::{ChargeTarget, ResourceSource, self_and_ancestors};
use crate::model::{
    CachedAgent, CachedFramework, ObjectName, ReservedParts, is_offerable, offer_limit, offer_stay,
};
use crate::placement::may_offer;
use crate::tracked_offers::size::{cap_to_demand, remaining_demand};

/// Number of slices per agent. While built-in frameworks compete for resources, an offer grows by
/// one slice at a time.
const SLICES_PER_AGENT: u32 = 8;

/// Minimum number of ports in a slice: what one Flink worker needs.
const PORTS_MIN: u32 = 2;

impl AllocationRound<'_> {
    /// Adds the next eligible agent, or a slice of one, to the framework's offers. Returns false if
    /// there is none.
    pub(super) fn grant(&mut self, to: &OfferRecipient, slice: bool) -> bool {
        let is_barred = self.is_out_of_quota(&to.framework, &to.pool);
        let wanted = remaining_demand(self.allocator.offers(), &to.framework);
        let wants = wanted.as_ref().is_none_or(|wanted| !wanted.is_zero());
        let given = !is_barred && wants && self.grant_next(to, wanted.as_ref(), slice);
        if !given {
            // An exhausted framework is normally rechecked only on agents that free capacity. But
            // a quota, its own demand or the cause of a dropped launch can change through any
            // other agent. Mark it as withheld, so that all agents are rechecked then.
            let was_dropped = self.allocator.externals.has_refusal(&to.framework.key);
            if is_barred || was_dropped || wanted.is_some() {
                self.allocator.externals.mark_withheld(to);
            }
            self.allocator
                .externals
                .mark_exhausted(to, &self.allocator.accounts.ledger);
        }
        given
    }

    /// Whether limits, caps and guarantees leave the framework no usable resources in this pool, on any
    /// agent. This check avoids a scan of all agents.
    fn is_out_of_quota(&self, framework: &CachedFramework, pool: &str) -> bool {
        let free = self.allocator.accounts.ledger.free();
        let minimums = framework.demand.requirements.minimums(pool);
        let is_short = |minimum: &Resources, (name, all): (&str, Milli)| {
            // No task can run with only CPU or only memory.
            let min = minimum
                .get(name)
                .get()
                .max(i64::from(name == "cpus" || name == "mem"));
            min > 0
                && min <= all.get()
                && self
                    .allocator
                    .accounts
                    .shares
                    .headroom(pool, name, all)
                    .get()
                    < min
        };
        let has_reserved = |pool| {
            self.allocator
                .accounts
                .ledger
                .reserved_agents(pool, true)
                .next()
                .is_some()
        };
        let is_limited = minimums
            .iter()
            .all(|minimum| free.scalars().any(|all| is_short(minimum, all)));

        // Reserved resources already count against the limit, so a pool at its limit may still be
        // offered those.
        is_limited && !self_and_ancestors(pool).any(has_reserved)
            || self
                .allocator
                .accounts
                .shares
                .exceeded_cap(pool, 1)
                .is_some()
            || self.is_at_limit(framework, pool)
    }

    /// Makes a grant on the next agent that has something to offer. The search continues from the
    /// last grant, and wraps around. Otherwise a framework with a limit would only ever see the
    /// first agents.
    fn grant_next(&mut self, to: &OfferRecipient, wanted: Option<&Resources>, slice: bool) -> bool {
        let client = to.client_key();
        let Some(pool) = self.cache.pools.get(&to.pool) else {
            return false;
        };

        let last = self.last_granted.get(&client).cloned();
        let resumed = self
            .allocator
            .externals
            .first_agent_for(self.allocator.offers(), to);
        let mut from = last
            .clone()
            .map(Bound::Included)
            .or(resumed)
            .unwrap_or(Bound::Unbounded);
        let mut may_wrap = from != Bound::Unbounded;

        loop {
            let Some(name) = self.allocator.externals.next_candidate_agent(
                &self.allocator.accounts.ledger,
                &mut self.freed_by_stamp,
                &client,
                from.as_ref(),
            ) else {
                if !may_wrap {
                    return false;
                }
                may_wrap = false;
                from = Bound::Unbounded;
                continue;
            };
            let agent = self.cache.agents.get(&name).filter(|agent| {
                may_offer(&to.framework, pool, agent, self.now)
                    && !self.would_drop_launch(to, &name)
            });
            if agent.is_some_and(|agent| {
                self.grant_either(to, agent, |round| round.grant_on(to, agent, wanted, slice))
            }) {
                self.allocator.holds.on_allocated(
                    self.cache,
                    &mut self.allocator.accounts,
                    &to.pool,
                );
                // The framework may have got only a part of this agent: the offer was reduced, or
                // earlier agents in this round used most of its limit. Start the next search here
                // then. Otherwise it might never be offered this agent whole.
                let is_partial =
                    self.is_last_grant_partial || last.is_some_and(|last| last != name);
                let next = if is_partial {
                    Bound::Included
                } else {
                    Bound::Excluded
                };
                self.allocator
                    .externals
                    .resume_at(client.clone(), next(name.clone()));
                self.last_granted.insert(client, name);
                return true;
            }
            from = Bound::Excluded(name);
        }
    }

    /// Adds resources of the agent to an offer. A Mesos framework gets its reservations in one offer
    /// with the unreserved resources. Other frameworks get one offer for each source.
    fn grant_on(
        &mut self,
        to: &OfferRecipient,
        agent: &CachedAgent,
        wanted: Option<&Resources>,
        slice: bool,
    ) -> bool {
        let requirements = &to.framework.demand.requirements;
        let minimums = requirements.minimums(&to.pool);
        let total = &requirements.total;
        let mut sources = self.sources(&agent.name, to);

        let mut reserved = ReservedParts::new();
        if to.framework.is_mesos {
            let ledger = self.allocator.ledger();
            let shares = self.allocator.shares();
            let account = ledger.account(&agent.name);
            for source in sources.extract_if(.., |source| source.is_some()) {
                let owner = account.reserved_for(&source);
                let free = account.free(&source);
                let part = shares.clamp_to_limits(ledger, &to.pool, owner, &free);
                if let Some(reservation) = source
                    && !part.is_zero()
                {
                    reserved.insert(reservation, part);
                }
            }
        }

        // `base` is the reserved part of a Mesos offer. It counts towards the framework's minimum,
        // and is offered even if no unreserved resources are.
        let base = reserved
            .values()
            .fold(Resources::default(), |sum, part| sum.saturating_add(part));
        for source in sources {
            let target = to.charge_target(&agent.name, source);
            let only_reserved = || is_offerable(&base, minimums).then(Resources::default);
            let Some(mut amount) = self
                .allowed_amount(to, &target, &base)
                .or_else(only_reserved)
            else {
                continue;
            };

            // The framework has bounded the sum of its offers. If the rest of that is below its
            // minimum, it could not use the offer.
            if let Some((total, wanted)) = total.as_ref().zip(wanted) {
                amount = cap_to_demand(total, wanted, &amount);
                let has_minimum = |minimum| amount.saturating_add(&base).contains(minimum);
                if !minimums.iter().any(has_minimum) {
                    continue;
                }
            }

            if slice && !self.needs_remainder(to, agent, &amount) {
                let minimum = minimums
                    .iter()
                    .find(|minimum| amount.contains(minimum))
                    .or(minimums.first());
                amount = agent_slice(
                    &agent.allocatable,
                    &amount,
                    &minimum.cloned().unwrap_or_default(),
                );
            }
            if amount.is_zero() && base.is_zero() {
                continue;
            }
            if self.offer_amount(to, &target, amount, (&base, &reserved), slice) {
                return true;
            }
        }
        false
    }

    /// Whether the framework gets this small remainder of an agent whole. Its tasks' size is unknown, and it
    /// has declined. Two such frameworks would otherwise split whatever a task frees, and neither could use its part.
    fn needs_remainder(
        &self,
        to: &OfferRecipient,
        agent: &CachedAgent,
        amount: &Resources,
    ) -> bool {
        let cpus = amount.get(CPUS);
        !cpus.is_zero()
            && 2 * cpus.as_u128() <= agent.allocatable.get(CPUS).as_u128()
            && self.allocator.demands.only_declines(&to.framework.key)
    }

    /// Offers as much of `amount` as is of use, together with the `reserved` parts, whose sum is `base`.
    fn offer_amount(
        &mut self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        mut amount: Resources,
        (base, reserved): (&Resources, &ReservedParts),
        slice: bool,
    ) -> bool {
        // Many tasks need a port, so an offer that has none gets some of the unreserved ones.
        if amount.ports().is_empty() {
            let account = self.allocator.accounts.ledger.account(&target.agent);
            amount.set_ports(slice_ports(account.total(), &account.free(&None)));
        }

        // Withhold an unreserved offer that the next task cannot use. A reserved one is still
        // made, because it can be accepted together with an unreserved one.
        if target.source.is_none() && self.lacks_for_next_task(to, &amount.saturating_add(base)) {
            self.allocator.externals.mark_withheld(to);
            return false;
        }

        let Some(amount) =
            self.undeclined_size(to, target, &amount, base, !slice && base.is_zero())
        else {
            return false;
        };
        let key = self.ensure_draft(to, target);
        self.allocator
            .offers
            .mark_booked(&self.allocator.accounts.ledger, &key, target, &amount);
        self.extend_draft(&key, &amount.saturating_add(base), reserved);
        true
    }

    /// Whether the framework's next task needs CPUs or memory of which `amount` has none. Such an
    /// offer would only add to its share.
    fn lacks_for_next_task(&self, to: &OfferRecipient, amount: &Resources) -> bool {
        let size = || self.allocator.demands.known_size(&to.framework.key);
        ["cpus", "mem"].iter().any(|name| {
            amount.get(name).is_zero() && size().is_some_and(|size| !size.get(name).is_zero())
        })
    }

    /// Returns the resource sources that the pool may use on the agent: the pool's reservations,
    /// then unreserved resources. If the agent is full, later searches skip it.
    fn sources(&mut self, agent: &ObjectName, to: &OfferRecipient) -> Vec<ResourceSource> {
        let pool = &to.pool;
        let account = self.allocator.accounts.ledger.account(agent);
        let has_free = |source: &ResourceSource| is_offerable(&account.free(source), &[]);
        let is_worth_offering = account.is_open()
            && (has_free(&None)
                || account
                    .holds()
                    .keys()
                    .any(|key| has_free(&Some(key.clone()))));
        if !is_worth_offering {
            self.allocator.externals.skip_agent(agent);
            return Vec::new();
        }
        // The agent is reserved exclusively for another pool, whose frameworks must still find it.
        if account.excluding_reservation(pool).is_some() {
            return Vec::new();
        }

        let usable = account
            .holds()
            .iter()
            .filter(|hold| self.cache.may_offer_hold(*hold, &to.framework, pool));
        usable
            .map(|(key, _)| Some(key.clone()))
            .chain([None])
            .collect()
    }

    /// Returns the free resources of the target, capped by limits and other pools' guarantees, or
    /// `None` if that is below the framework's minimum, together with `base`.
    pub(super) fn allowed_amount(
        &mut self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        base: &Resources,
    ) -> Option<Resources> {
        let minimums = to.framework.demand.requirements.minimums(&to.pool);
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        let free = ledger
            .account(&target.agent)
            .free(&target.source)
            .into_owned()
            .without_revocable();
        let is_enough = |amount: &Resources| {
            is_offerable(amount, minimums)
                || !base.is_zero() && is_offerable(&amount.saturating_add(base), minimums)
        };
        // Fast path: most agents are full.
        if !is_enough(&free) {
            return None;
        }

        let reserved_for = ledger.account(&target.agent).reserved_for(&target.source);
        let mut amount = shares.clamp_to_limits(ledger, &to.pool, reserved_for, &free);
        let account = ledger.account(&target.agent);
        let has_holds = !account.soft_holds().is_empty() || !account.bookings().is_empty();

        // Unreserved resources may be held, booked or owed to a guarantee. Offer only the rest.
        if target.source.is_none() && (shares.has_unmet_guarantees() || has_holds) {
            let unheld = has_holds.then(|| {
                let contender = self
                    .allocator
                    .accounts
                    .offer_contender(&to.framework.key, &to.pool);
                let starvation = self.allocator.holds.starvation();

                // Held capacity may be offered for tasks that end in time. A Mesos task declares
                // no duration, and a framework that has just overrun a booking may do so again. Do
                // not assume that their tasks are short.
                let is_unlimited = to.framework.is_mesos
                    || self
                        .allocator
                        .externals
                        .overruns_bookings(&to.framework.key);
                let stay = offer_stay(is_unlimited, self.cache.run_time_of(&to.pool));
                let leaves_at = Some(self.now.saturating_add(stay));
                let limit = offer_limit(to.framework.is_mesos, self.cache.run_time_of(&to.pool));
                let bypass = starvation.offer_bypass(shares, &contender, leaves_at, limit);
                Resources::min(&amount, &bypass.leave(account, &to.pool, &free))
            });
            let spare = shares.clamp_to_guarantees(
                &to.pool,
                ledger.free(),
                unheld.as_ref().unwrap_or(&amount),
            );
            // CPU without memory, or memory without CPU, is unusable. Offering one would also make
            // the withheld amount of the other unusable.
            let kept = |name| spare.get(name).is_zero() && !amount.get(name).is_zero();
            if kept("cpus") || kept("mem") {
                self.allocator.externals.mark_withheld(to);
                return None;
            }
            amount = spare;
        }

        let allowed = is_enough(&amount);
        if !allowed {
            self.allocator.externals.mark_withheld(to);
        }
        allowed.then_some(amount)
    }

    /// Whether a decline filter of the framework covers this amount.
    pub(super) fn is_declined(
        &self,
        to: &OfferRecipient,
        target: &ChargeTarget,
        amount: &Resources,
    ) -> bool {
        let filter_key = (
            to.framework.key.clone(),
            to.pool.clone(),
            target.agent.clone(),
        );
        let filters = self.allocator.offers.filters();
        filters.blocks_from(&filter_key, &target.source, amount, self.now)
    }
}

/// Returns one slice of an agent's free resources, but at least the framework's minimum. CPU may be
/// split into fractions; other resources are split into whole units. A resource that is too small
/// to split is included whole.
fn agent_slice(total: &Resources, free: &Resources, minimum: &Resources) -> Resources {
    let part = |(name, amount): (&str, Milli)| {
        let unit = if name == "cpus" { 1 } else { 1_000 };
        let slice = Milli::new(total.get(name).get() / i64::from(SLICES_PER_AGENT) / unit * unit);
        let slice = slice.filter(|slice| !slice.is_zero());
        (
            ObjectName::from(name),
            slice.map_or(amount, |slice| slice.max(minimum.get(name)).min(amount)),
        )
    };
    let mut slice = Resources::new(free.scalars().map(part));
    slice.set_ports(slice_ports(total, free));
    slice
}

/// Returns the lowest free ports for one slice, leaving the rest for other offers.
pub(super) fn slice_ports(total: &Resources, free: &Resources) -> Ranges {
    let max = (total.ports().count() / SLICES_PER_AGENT).max(PORTS_MIN);
    free.ports().lowest(max)
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn a_slice_is_at_min_the_frameworks_minimum() {
        let resources = |text: &str| text.parse::<ResourceList>().unwrap().exact().unwrap();
        let total = resources("cpus=16;gpus=8");
        let free = resources("cpus=3;gpus=8");
        for (minimum, expected) in [
            ("gpus=1", "cpus=2;gpus=1"),
            ("cpus=2.5", "cpus=2.5;gpus=1"),
            ("cpus=3;gpus=4", "cpus=3;gpus=4"),
        ] {
            let slice = agent_slice(&total, &free, &resources(minimum));
            assert_eq!(slice, resources(expected), "{minimum}");
        }
    }

    #[test]
    fn a_slice_has_the_lowest_free_ports() {
        let ports = |text: &str| {
            let list: ResourceList = format!("ports=[{text}]").parse().unwrap();
            list.exact().unwrap()
        };
        for (total, free, expected) in [
            ("31000-32000", "31000-32000", "31000-31124"),
            (
                "31000-32000",
                "31000-31009,31100-32000",
                "31000-31009,31100-31214",
            ),
            ("31000-32000", "31990-32000", "31990-32000"),
            ("1-4", "1-4", "1-2"),
            ("1-4", "2,4", "2,4"),
            ("1-4", "4", "4"),
            ("65000-65535", "65530-65535", "65530-65535"),
            ("1-4", "", ""),
        ] {
            let some = slice_ports(&ports(total), &ports(free));
            assert_eq!(some.to_string(), expected, "{free} of {total}");
        }
    }
}
