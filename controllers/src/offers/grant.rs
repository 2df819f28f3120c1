//! What an external framework is offered: whole agents, or, while built-in frameworks compete for
//! them, slices, so that one program that thinks for half a minute does not hold the cluster.

use std::ops::Bound;

use manifests::resources::{Milli, Ranges, Resources};

use super::Allocator;
use super::round::{Contender, Round};
use crate::ledger::{Place, Source, is_within, lineage};
use crate::model::{Agent, Framework, Name, Terms, plus};

/// While others compete, an offer grows by this part of an agent at a time.
const SLICES: u32 = 8;

/// Ports in a slice of an agent that has few: what one worker of Flink takes.
const PORTS_MIN: u32 = 2;

/// Mesos' least worth offering: `cpus:0.01|mem:32`, either suffices.
const CPUS_MIN_MILLI: i64 = 10;
const MEM_MIN_BYTES: i64 = 32 << 20;

impl Allocator {
    /// True if quotas leave the framework nothing useful in this pool, on whichever agent. Without this answer, each such
    /// framework would look at every agent.
    pub(super) fn is_barred(&self, framework: &Framework, pool: &str) -> bool {
        let (free, minimum) = (self.ledger.free(), &framework.appetite.terms.minimum);
        let is_short = |(name, all): (&str, Milli)| {
            // Processors without memory run nothing, nor does memory without processors.
            let least = minimum
                .get(name)
                .get()
                .max(i64::from(name == "cpus" || name == "mem"));
            least > 0 && least <= all.get() && self.shares.headroom(pool, name, all).get() < least
        };
        let has_reserved = |pool| self.ledger.lenders(pool, true).next().is_some();
        free.scalars().any(is_short) && !lineage(pool).any(has_reserved)
    }
}

impl Round<'_> {
    /// Gives the framework the next agent, or slice of one, that it may have. False: there is none.
    pub(super) fn grant(&mut self, to: &Contender, slice: bool) -> bool {
        let is_barred = self.allocator.is_barred(&to.framework, &to.pool);
        let wanted = self.wanted(&to.framework);
        let wants = wanted.as_ref().is_none_or(|wanted| !wanted.is_zero());
        let given = !is_barred && wants && self.grant_next(to, wanted.as_ref(), slice);
        if !given {
            if is_barred || wanted.is_some() {
                self.allocator.guests.withheld.insert(to.seat());
            }
            self.turn_away(to);
        }
        given
    }

    fn grant_next(&mut self, to: &Contender, wanted: Option<&Resources>, slice: bool) -> bool {
        let Terms { minimum, total, .. } = &to.framework.appetite.terms;
        let total = total.as_ref();
        let seat = to.seat();
        let first = self.reached.get(&seat).cloned();
        let mut next = self.prospect(
            &seat,
            first.as_ref().map_or(Bound::Unbounded, Bound::Included),
        );
        while let Some(name) = next {
            let agent = self.world.agents.get(&name).cloned();
            if let Some(agent) = agent.filter(|agent| to.framework.fancies(agent, &to.pool)) {
                for source in self.sources(&name, &to.pool) {
                    let place = to.place(&name, source);
                    let Some(mut amount) = self.allowed(to, &place) else {
                        continue;
                    };
                    if let Some((total, wanted)) = total.zip(wanted) {
                        amount = capped(total, wanted, &amount);
                    }
                    if slice {
                        amount = part(&agent.allocatable, &amount, minimum);
                    }
                    if amount.is_zero() {
                        continue;
                    }
                    if amount.ports().is_empty() {
                        let free = self.allocator.ledger.account(&name).free(&None);
                        amount.set_ports(some_ports(&agent.allocatable, &free));
                    }
                    if self.is_declined(to, &agent, &amount) {
                        continue;
                    }
                    let key = self.draft(to, &place);
                    self.extend(&key, &amount);
                    self.reached.insert(seat, name);
                    return true;
                }
            }
            next = self.prospect(&seat, Bound::Excluded(&name));
        }
        false
    }

    /// How much more the framework wants in all; `None`: whatever there is.
    fn wanted(&self, framework: &Framework) -> Option<Resources> {
        let total = framework.appetite.terms.total.as_ref()?;
        let entries = self.allocator.book.of(&framework.key);
        let standing = entries.filter(|entry| entry.may_be_accepted());
        let standing = standing.fold(Resources::default(), |sum, entry| {
            plus(&sum, &entry.resources.without_ports())
        });
        Some(total.saturating_sub(&standing).without_ports())
    }

    /// The pool's reservations on the agent, then what nobody reserved. Nothing: the agent has no room for anybody.
    fn sources(&mut self, agent: &Name, pool: &Name) -> Vec<Source> {
        let account = self.allocator.ledger.account(agent);
        let mut sources = Vec::new();
        if account.is_open() {
            let least = Resources::default();
            let has = |source: &Source| is_worth(&account.free(source), &least);
            let any = has(&None) || account.holds().keys().any(|key| has(&Some(key.clone())));
            if any {
                if account.closed_to(pool).is_none() {
                    let holds = account.holds().iter();
                    let own = holds.filter(|(_, held)| is_within(pool, &held.pool));
                    sources.extend(own.map(|(key, _)| Some(key.clone())));
                    sources.push(None);
                }
                return sources;
            }
        }
        self.allocator.guests.roomy.remove(agent);
        sources
    }

    /// What is free there, as far as limits and the guarantees of others allow; `None` if that is
    /// less than the framework's minimum, and so not worth offering.
    fn allowed(&mut self, to: &Contender, place: &Place) -> Option<Resources> {
        let minimum = &to.framework.appetite.terms.minimum;
        let (ledger, shares) = (&self.allocator.ledger, &self.allocator.shares);
        let free = ledger
            .account(&place.agent)
            .free(&place.source)
            .into_owned();
        // Most agents are full, and cost no more than this.
        if !is_worth(&free, minimum) {
            return None;
        }
        let reserved_for = ledger.account(&place.agent).reserved_for(&place.source);
        let mut amount = shares.under_limits(ledger, &to.pool, reserved_for, &free);
        if place.source.is_none() && shares.owes() {
            let spare = shares.spare(&to.pool, ledger.free(), &amount);
            // One without the other runs nothing, and would be missing beside what is kept.
            let kept = |name| spare.get(name).is_zero() && !amount.get(name).is_zero();
            if kept("cpus") || kept("mem") {
                self.allocator.guests.withheld.insert(to.seat());
                return None;
            }
            amount = spare;
        }
        let allowed = is_worth(&amount, minimum);
        if !allowed {
            self.allocator.guests.withheld.insert(to.seat());
        }
        allowed.then_some(amount)
    }

    fn is_declined(&self, to: &Contender, agent: &Agent, amount: &Resources) -> bool {
        let addressee = (
            to.framework.key.clone(),
            to.pool.clone(),
            agent.name.clone(),
        );
        let filters = &self.allocator.filters;
        filters.blocks(&addressee, amount, self.now_ms)
    }
}

/// Whether this is worth offering to a framework that wants at least `minimum`.
fn is_worth(amount: &Resources, minimum: &Resources) -> bool {
    if minimum.is_zero() {
        amount.get("cpus").get() >= CPUS_MIN_MILLI
            || amount.get("mem").get() >= MEM_MIN_BYTES.saturating_mul(1_000)
    } else {
        amount.contains(minimum)
    }
}

/// What is still `wanted` of a demand. Resources that the demand does not name are not bounded by it. Nothing, if all
/// cpus or all memory that it asks for are on offer: one without the other runs nothing.
fn capped(demand: &Resources, wanted: &Resources, amount: &Resources) -> Resources {
    let mut cap = amount.clone();
    for (name, _) in demand.scalars() {
        cap.set(name, wanted.get(name).min(amount.get(name)));
    }
    let is_used_up = |name| cap.get(name).is_zero() && !amount.get(name).is_zero();
    if is_used_up("cpus") || is_used_up("mem") {
        return Resources::default();
    }
    cap
}

/// A slice of an agent, out of what is free, but not less than the framework's minimum. Bytes and other units stay
/// whole, and what is too small to be cut goes along as it is.
fn part(total: &Resources, free: &Resources, minimum: &Resources) -> Resources {
    let part = |(name, amount): (&str, Milli)| {
        let unit = if name == "cpus" { 1 } else { 1_000 };
        let slice = Milli::new(total.get(name).get() / i64::from(SLICES) / unit * unit);
        let slice = slice.filter(|slice| !slice.is_zero());
        (
            name.to_owned(),
            slice.map_or(amount, |slice| slice.max(minimum.get(name)).min(amount)),
        )
    };
    let mut slice = Resources::new(free.scalars().map(part));
    slice.set_ports(some_ports(total, free));
    slice
}

/// A slice's ports: the lowest that are free. The others stay for the next offer.
fn some_ports(total: &Resources, free: &Resources) -> Ranges {
    let most = (total.ports().count() / SLICES).max(PORTS_MIN);
    free.ports().lowest(most)
}

#[cfg(test)]
mod tests {
    use manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn a_slice_is_worth_what_its_framework_asks_for_at_least() {
        let resources = |text: &str| text.parse::<ResourceList>().unwrap().exact().unwrap();
        let (total, free) = (resources("cpus=16;gpus=8"), resources("cpus=3;gpus=8"));
        for (minimum, expected) in [
            ("gpus=1", "cpus=2;gpus=1"),
            ("cpus=2.5", "cpus=2.5;gpus=1"),
            ("cpus=3;gpus=4", "cpus=3;gpus=4"),
        ] {
            let slice = part(&total, &free, &resources(minimum));
            assert_eq!(slice, resources(expected), "{minimum}");
        }
    }

    #[test]
    fn a_demand_bounds_what_it_names() {
        let resources = |text: &str| text.parse::<ResourceList>().unwrap().exact().unwrap();
        let free = resources("cpus=8;mem=4096;gpus=2");
        for (demand, wanted, expected) in [
            ("cpus=4", "cpus=2", "cpus=2;mem=4096;gpus=2"),
            ("cpus=4;gpus=1", "cpus=2", "cpus=2;mem=4096"),
            ("cpus=4;mem=8192", "mem=1024", ""),
            (
                "cpus=4;mem=8192",
                "cpus=4;mem=1024",
                "cpus=4;mem=1024;gpus=2",
            ),
        ] {
            let capped = capped(&resources(demand), &resources(wanted), &free);
            assert_eq!(capped, resources(expected), "{wanted} of {demand}");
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
            let some = some_ports(&ports(total), &ports(free));
            assert_eq!(some.to_string(), expected, "{free} of {total}");
        }
    }
}
