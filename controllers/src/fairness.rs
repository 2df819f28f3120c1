//! Fairness: what each framework and pool has, whose turn it is, which limits bind them, and what has to be left free for
//! pools that were promised more than they have. It knows shares, not agents.
//!
//! The rules, level by level from the root of the tree of pools (hierarchical weighted DRF: Ghodsi et al., NSDI 2011):
//! 1. A pool is served first while it, or one below it that wants something, has less of everything than it was promised,
//!    and a smaller share than that promise is.
//! 2. Then the one with the smallest dominant share for its weight is served; among equals that of the higher
//!    priority, then the first by name. A pool's own frameworks compete with its children as one that weighs 1.
//! 3. No pool has more, with everything below it, than any limit on its way to the root.
//! 4. What a pool is promised and has not stays free of others, unless it lends. Of nested promises the larger counts once.
//!
//! `Shares` is changed with every charge, and a change costs its way to the root. `order.rs` says why a new total costs
//! nothing.

mod node;
mod order;
mod quota;
mod sum;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::resources::{Ratio, Resources};

pub use quota::LimitHit;

use crate::ledger::{Place, lineage};
use crate::model::{Key, Name, Pool};
use node::Node;
use order::{Claim, Rank, Scale};
use sum::Sum;

/// Who is served before a pool.
#[derive(Clone, Debug)]
pub struct Turn {
    /// The pool, or the one above it that is not served yet, and its share per weight.
    pub who: (Name, Ratio),
    /// Its siblings that are served before it, the first of them first.
    pub ahead: Vec<(Name, Ratio)>,
}

/// What each framework and each pool has, and who is next. Scalars only.
#[derive(Debug, Default)]
pub struct Shares {
    frameworks: BTreeMap<Key, Member>,
    /// By name; the root has none. All names above a pool are here, whether such pools exist or not.
    pools: BTreeMap<Name, Node>,
    scale: Scale,
    /// Pools that have less of anything than they were promised.
    unmet: usize,
}

/// A framework.
#[derive(Debug, Default)]
struct Member {
    /// Its first pool; `None`: it does not exist.
    home: Option<Name>,
    /// By the pool that is charged; `None`: its first, whichever that is.
    parts: BTreeMap<Option<Name>, Sum>,
    /// Pools in which it wants something.
    seats: BTreeSet<Name>,
}

impl Member {
    /// The pool that pays for what is charged under this name.
    fn payer<'a>(&'a self, named: Option<&'a Name>) -> Option<&'a Name> {
        named.or(self.home.as_ref())
    }

    fn within(&self, pool: &Name) -> Sum {
        let mut sum = Sum::default();
        for (named, part) in &self.parts {
            if self.payer(named.as_ref()) == Some(pool) {
                sum.grow(part);
            }
        }
        sum
    }

    fn is_idle(&self) -> bool {
        self.home.is_none() && self.parts.is_empty() && self.seats.is_empty()
    }
}

/// The name above a pool's: empty for the root, which has none above it.
fn above(pool: &str) -> Option<&str> {
    let parent = || pool.rsplit_once('.').map_or("", |(parent, _)| parent);
    (!pool.is_empty()).then(parent)
}

impl Shares {
    /// What a framework has.
    #[must_use]
    pub fn framework(&self, key: &Key) -> Resources {
        let mut sum = Sum::default();
        for part in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(|m| m.parts.values())
        {
            sum.grow(part);
        }
        sum.resources()
    }

    /// What a framework has in one of its pools.
    #[must_use]
    pub fn within(&self, framework: &Key, pool: &Name) -> Resources {
        self.part(framework, pool).resources()
    }

    /// What a pool and everything below it have. A pool that does not exist counts for none above it.
    #[must_use]
    pub fn subtree(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.subtree.resources())
    }

    /// What a pool's own frameworks have.
    #[must_use]
    pub fn direct(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.direct.resources())
    }

    /// The largest fraction that the pool and everything below it have of what all agents have, for people.
    #[must_use]
    pub fn share(&self, pool: &str) -> Ratio {
        let node = self.pools.get(pool);
        node.map_or(Ratio::ZERO, |node| self.scale.share(&node.subtree))
    }

    /// Charges the framework and the pool of this place.
    pub fn add(&mut self, place: &Place, amount: &Resources) {
        self.change(place, amount, true);
    }

    /// Takes a charge back.
    pub fn sub(&mut self, place: &Place, amount: &Resources) {
        self.change(place, amount, false);
    }

    /// This is the framework's first pool from now on; `None`: the framework does not exist. Then it has no seat, and
    /// only what names its pool stays charged.
    pub fn settle(&mut self, framework: &Key, home: Option<&Name>) {
        let known = self.frameworks.get(framework);
        if known.and_then(|member| member.home.as_ref()) == home {
            return;
        }
        self.charge_all(framework, false);
        let member = self.frameworks.entry(framework.clone()).or_default();
        member.home = home.cloned();
        let seats = member.seats.clone();
        self.charge_all(framework, true);
        for pool in &seats {
            match home {
                Some(_) => self.rate(framework, pool),
                None => self.unseat(framework, pool),
            }
        }
        self.forget(framework);
    }

    /// The pool is like this from now on; `None`: it does not exist.
    pub fn establish(&mut self, name: &Name, pool: Option<&Arc<Pool>>) {
        if pool.is_none() && !self.pools.contains_key(name) {
            return;
        }
        let node = self.ensure(name);
        let existed = node.pool.is_some();
        let has = node.direct.clone();
        node.establish(pool.cloned());
        if existed != pool.is_some() {
            self.charge_line(name, &has, pool.is_some());
        }
        self.report(name);
    }

    /// Shares are fractions of this from now on: what all agents have. Another total costs a look at all promises.
    pub fn resize(&mut self, total: &Resources) {
        if self.scale.resize(total) {
            self.review();
        }
    }

    /// These resources count for no share, as with Mesos' `--fair_sharing_excluded_resource_names`.
    pub fn leave_out(&mut self, resources: BTreeSet<String>) {
        self.scale.leave_out(resources);
        self.review();
    }

    /// Shares are others than before, and with them who is owed something.
    fn review(&mut self) {
        let all = self.pools.values();
        let turned = all.filter(|node| node.is_short(&self.scale) != node.owed);
        let turned: Vec<Name> = turned.map(|node| node.name.clone()).collect();
        for pool in &turned {
            self.report(pool);
        }
    }

    /// The framework wants something in this pool, and is served when its turn comes.
    pub fn seat(&mut self, framework: &Key, pool: &Name) {
        if self.is_seated(framework, pool) {
            return;
        }
        let member = self.frameworks.entry(framework.clone()).or_default();
        member.seats.insert(pool.clone());
        let claim = of_framework(member.within(pool));
        self.ensure(pool);
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, Some(claim), &self.scale);
        }
        self.report(pool);
    }

    /// The framework wants nothing more in this pool, or can have nothing more.
    pub fn unseat(&mut self, framework: &Key, pool: &Name) {
        let member = self.frameworks.get_mut(framework);
        if !member.is_some_and(|member| member.seats.remove(pool)) {
            return;
        }
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, None, &self.scale);
        }
        self.report(pool);
        self.forget(framework);
    }

    /// Whether the framework wants something in this pool.
    #[must_use]
    pub fn is_seated(&self, framework: &Key, pool: &Name) -> bool {
        let member = self.frameworks.get(framework);
        member.is_some_and(|member| member.seats.contains(pool))
    }

    /// The framework whose turn it is, and the pool in which it is. It stays first until it is given something or unseated.
    #[expect(
        clippy::should_implement_trait,
        reason = "the same answer comes again until something changes, so it is no iterator"
    )]
    pub fn next(&mut self) -> Option<(Key, Name)> {
        let mut at = Name::from("");
        loop {
            let node = self.pools.get_mut(&at)?;
            let own = node.frameworks.first(&self.scale);
            let child = node.pools.first(&self.scale);
            let direct = node.direct_share(&self.scale);
            at = match (own, child) {
                (Some(own), None) => return Some((own.who, at)),
                (Some(own), Some(child)) if !child.owed.0 && direct <= child.share => {
                    return Some((own.who, at));
                }
                (Some(_) | None, Some(child)) => child.who,
                (None, None) => return None,
            };
        }
    }

    /// Who is served before the pool, at the highest level where anybody is.
    #[must_use]
    pub fn turn(&self, pool: &str) -> Turn {
        let mut turn = Turn {
            who: (pool.into(), Ratio::ZERO),
            ahead: Vec::new(),
        };
        for (above, node) in self.levels(pool) {
            let own = node.place(&self.scale);
            let mut ahead: Vec<Rank<Name>> = above.pools.before(&own, &self.scale).collect();
            ahead.sort();
            let shown = |rank: Rank<Name>| (rank.who, rank.share);
            turn = Turn {
                ahead: ahead.into_iter().map(shown).collect(),
                who: shown(own),
            };
            if !turn.ahead.is_empty() {
                break;
            }
        }
        turn
    }

    /// Whether a framework would be served before another, each in one of its pools, if only these two wanted something.
    #[must_use]
    pub fn goes_before(&self, own: (&Key, &Name), other: (&Key, &Name)) -> bool {
        let (ours, theirs) = (self.levels(own.1), self.levels(other.1));
        let mut levels = ours.iter().zip(&theirs);
        if let Some(((_, our), (_, their))) = levels.find(|(a, b)| !std::ptr::eq(a.1, b.1)) {
            return our.place(&self.scale) < their.place(&self.scale);
        }
        let direct = |levels: &[(&Node, &Node)]| {
            let last = levels.last();
            last.map_or(Ratio::ZERO, |(_, node)| node.direct_share(&self.scale))
        };
        let child = |levels: &[(&Node, &Node)], at: usize| {
            let node = levels.get(at);
            node.map_or(Ratio::ZERO, |(_, node)| node.place(&self.scale).share)
        };
        match ours.len().cmp(&theirs.len()) {
            Ordering::Less => direct(&ours) <= child(&theirs, ours.len()),
            Ordering::Greater => child(&ours, theirs.len()) < direct(&theirs),
            Ordering::Equal => {
                let share = |of: (&Key, &Name)| self.scale.share(&self.part(of.0, of.1));
                (share(own), own.0) < (share(other), other.0)
            }
        }
    }

    /// Whether somebody else who wants something has less for its weight, at any level: what the pool is offered
    /// could go there.
    #[must_use]
    pub fn overserved(&self, pool: &str) -> bool {
        self.levels(pool).iter().any(|(above, node)| {
            let own = node.place(&self.scale);
            let mut ahead = above.pools.before(&own, &self.scale);
            ahead.any(|other| other.share < own.share)
        })
    }

    /// The pool and all above it, from the top, each with the node that it is right below.
    fn levels(&self, pool: &str) -> Vec<(&Node, &Node)> {
        let level = |name| Some((self.pools.get(above(name)?)?, self.pools.get(name)?));
        let mut levels: Vec<_> = lineage(pool).filter_map(level).collect();
        levels.reverse();
        levels
    }

    fn part(&self, framework: &Key, pool: &Name) -> Sum {
        let member = self.frameworks.get(framework);
        member.map_or_else(Sum::default, |member| member.within(pool))
    }

    fn change(&mut self, place: &Place, amount: &Resources, grows: bool) {
        let (framework, amount) = (&place.framework, Sum::of(amount));
        let member = self.frameworks.entry(framework.clone()).or_default();
        let part = member.parts.entry(place.pool.clone()).or_default();
        part.shift(&amount, grows);
        if part.is_empty() {
            member.parts.remove(&place.pool);
        }
        if let Some(pool) = member.payer(place.pool.as_ref()).cloned() {
            self.rate(framework, &pool);
            self.charge(&pool, &amount, grows);
        }
        self.forget(framework);
    }

    /// Charges the pools for everything that the framework has.
    fn charge_all(&mut self, framework: &Key, grows: bool) {
        let Some(member) = self.frameworks.get(framework) else {
            return;
        };
        let paid = member.parts.iter().filter_map(|(named, part)| {
            let pool = member.payer(named.as_ref())?;
            Some((pool.clone(), part.clone()))
        });
        let paid: Vec<(Name, Sum)> = paid.collect();
        for (pool, part) in paid {
            self.charge(&pool, &part, grows);
        }
    }

    fn charge(&mut self, pool: &Name, amount: &Sum, grows: bool) {
        let node = self.ensure(pool);
        node.direct.shift(amount, grows);
        if node.pool.is_some() {
            self.charge_line(pool, amount, grows);
        }
        self.report(pool);
    }

    fn charge_line(&mut self, pool: &str, amount: &Sum, grows: bool) {
        for name in lineage(pool) {
            if let Some(node) = self.pools.get_mut(name) {
                node.subtree.shift(amount, grows);
            }
        }
    }

    /// A seated framework has more or less than before.
    fn rate(&mut self, framework: &Key, pool: &Name) {
        let has = self.part(framework, pool);
        if let Some(node) = self.pools.get_mut(pool)
            && node.frameworks.contains(framework)
        {
            let claim = Some(of_framework(has));
            node.frameworks.set(framework, claim, &self.scale);
        }
    }

    /// The pool changed: all above it hear of it, and nodes that are no use any more go.
    fn report(&mut self, pool: &str) {
        for name in lineage(pool) {
            let Some(parent) = above(name) else { break };
            let Some(node) = self.pools.get_mut(name) else {
                continue;
            };
            let (was_met, report) = (node.missing.is_empty(), node.report(&self.scale));
            let (is_met, idle) = (node.missing.is_empty(), node.is_idle());
            self.unmet = (self.unmet + usize::from(!is_met)) - usize::from(!was_met);
            if let Some(above) = self.pools.get_mut(parent) {
                above.hear(report, &self.scale);
                above.children -= usize::from(idle);
            }
            if idle {
                self.pools.remove(name);
            }
        }
    }

    /// The node of a pool, made with all those above it.
    fn ensure(&mut self, pool: &Name) -> &mut Node {
        if !self.pools.contains_key(pool)
            && let Some(parent) = above(pool)
        {
            self.ensure(&parent.into()).children += 1;
        }
        let node = self.pools.entry(pool.clone());
        node.or_insert_with(|| Node::new(pool.clone()))
    }

    /// Forgets a framework that does not exist and has nothing.
    fn forget(&mut self, framework: &Key) {
        if self.frameworks.get(framework).is_some_and(Member::is_idle) {
            self.frameworks.remove(framework);
        }
    }
}

/// Frameworks of one pool weigh the same.
fn of_framework(has: Sum) -> Claim {
    Claim {
        owed: false,
        has,
        weight_milli: 1_000,
        priority: 0,
    }
}
