//! Counts in the status of pools and frameworks, and the conditions that say how each is. They follow every change of a
//! task, and are written at most once a second, only where they differ. A change costs the framework and the pools above
//! it; no look goes through all of them.

mod offers;
mod tally;

use manifests::condition::{self, Condition};
use manifests::kinds::ResourcePoolStatus;
use manifests::resources::{ResourceList, Resources};
use serde_json::{Value, json};

use offers::Offers;
use tally::{Tallies, Tally};

use super::{Agenda, Cluster, Reconciler, Tended, Write};
use crate::effect::Outcome;
use crate::explain::offered;
use crate::ledger::lineage;
use crate::model::{Agent, Framework, Key, Name, Pool, Thing};
use crate::ops;
use crate::world::{Change, Delta, World};

/// Pause between two writes: people read these figures, and a second is soon enough.
const EVERY_MS: u64 = 1_000;

/// Objects looked at in one go. When an agent joins, the share of every pool is another.
const LOOKS_MAX: usize = 1_000;

/// Condition of a pool: False while it wants what it is guaranteed and cannot have it.
const GUARANTEED: &str = "Guaranteed";

/// Whose status may not be as it should.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Framework(Key),
    Pool(Name),
}

/// Tasks placed and tasks waiting.
#[derive(Debug, Default)]
pub(super) struct Counts {
    tallies: Tallies,
    offers: Offers,
    agenda: Agenda<Mark>,
    /// All agents together have another amount than before.
    resized: bool,
    /// Namespaces may use other pools than before.
    access_changed: bool,
    /// Something is marked.
    dirty: bool,
    next_ms: u64,
}

impl Reconciler for Counts {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no figure depends on the other kinds"
    )]
    fn observe(&mut self, change: &Change, _world: &World, _now_ms: u64) {
        if change.alters_pool_access() {
            (self.access_changed, self.dirty) = (true, true);
        }
        match change {
            Change::Task(delta) => {
                let changed = self.tallies.count(delta);
                if changed.is_empty() {
                    return;
                }
                for (framework, pool) in changed {
                    self.mark(Mark::Framework(framework));
                    self.mark_line(pool.as_deref());
                }
                self.offers.stir();
            }
            Change::Offer(delta) => {
                let offer = delta.latest();
                self.offers.ask(&offer.framework);
                self.mark(Mark::Framework(offer.framework.clone()));
                self.mark_line(Some(&offer.pool));
                self.offers.stir();
            }
            Change::Framework(delta) => self.observe_framework(delta),
            Change::Pool(delta) => self.observe_pool(delta),
            Change::Agent(delta) => {
                self.resized |= is_resized(delta);
                self.dirty = true;
                self.offers.stir();
            }
            _ => {}
        }
    }

    /// Writes the figures that are not as they should be.
    fn tend(&mut self, cluster: Cluster<'_>, now_ms: u64) -> Tended {
        let mut tended = Tended::default();
        let again = self.agenda.next_ms();
        self.dirty |= again.is_some_and(|at| at <= now_ms);
        if !self.dirty {
            tended.wake_ms = again;
            return tended;
        }
        if now_ms < self.next_ms {
            tended.wake_ms = Some(self.next_ms);
            return tended;
        }
        (self.next_ms, self.dirty) = (now_ms + EVERY_MS, false);
        let world = cluster.world;
        if std::mem::take(&mut self.resized) {
            for pool in world.pools.iter() {
                self.agenda.mark(Mark::Pool(pool.name.clone()));
            }
        }
        if std::mem::take(&mut self.access_changed) {
            for framework in world.frameworks.iter() {
                self.offers.ask(&framework.key);
                self.agenda.mark(Mark::Framework(framework.key.clone()));
            }
        }
        let mut asked = self.offers.take(world.agents.len());
        for framework in &asked {
            self.agenda.mark(Mark::Framework(framework.clone()));
        }
        for (looks, mark) in self.agenda.take(now_ms).into_iter().enumerate() {
            if looks >= LOOKS_MAX {
                self.mark(mark);
                continue;
            }
            let write = match &mark {
                Mark::Framework(key) => world.frameworks.get(key).and_then(|of| {
                    let offered = asked.remove(key);
                    self.framework(&cluster, of, offered, now_ms)
                }),
                Mark::Pool(name) => {
                    let pool = world.pools.get(name);
                    pool.and_then(|pool| self.pool(&cluster, pool, now_ms))
                }
            };
            if let Some(write) = write {
                self.agenda.sent(mark);
                tended.writes.push(write);
            }
        }
        // Those whose status is being written have their turn later.
        for framework in &asked {
            self.offers.ask(framework);
        }
        self.dirty |= self.offers.is_asked();
        let next = self.dirty.then_some(self.next_ms);
        tended.wake_ms = next.or(self.agenda.next_ms());
        tended
    }

    fn settled(&mut self, about: &Thing, outcome: &Outcome, now_ms: u64) {
        let mark = if about.sort.namespaced {
            Mark::Framework(about.key.clone())
        } else {
            Mark::Pool(about.key.name.clone())
        };
        self.agenda.settled(&mark, outcome.is_ok(), now_ms);
        // What was marked meanwhile may be looked at now.
        self.dirty = true;
    }
}

impl Counts {
    fn mark(&mut self, mark: Mark) {
        self.agenda.mark(mark);
        self.dirty = true;
    }

    /// The pool, and all above it.
    fn mark_line(&mut self, pool: Option<&str>) {
        for name in pool.into_iter().flat_map(lineage) {
            self.mark(Mark::Pool(name.into()));
        }
    }

    fn observe_framework(&mut self, delta: &Delta<Framework>) {
        let of = delta.latest();
        let home = delta.new.as_ref().map(|of| &of.pool);
        for pool in self.tallies.settle(&of.key, home) {
            self.mark_line(Some(&pool));
        }
        self.offers.observe(delta);
        self.mark(Mark::Framework(of.key.clone()));
    }

    fn observe_pool(&mut self, delta: &Delta<Pool>) {
        let name = &delta.latest().name;
        if delta.old.is_some() && delta.new.is_some() {
            self.mark(Mark::Pool(name.clone()));
            return;
        }
        self.mark_line(Some(name));
        for framework in self.offers.users(name) {
            self.offers.ask(&framework);
            self.mark(Mark::Framework(framework));
        }
    }

    /// `offered`: whether it is offered something is looked at too.
    fn framework(
        &self,
        cluster: &Cluster<'_>,
        of: &Framework,
        offered_too: bool,
        now_ms: u64,
    ) -> Option<Write> {
        let tally = self.tallies.framework(&of.key);
        let world = cluster.world;
        let mut conditions = of.status.conditions.clone();
        let mut turned = condition::set(&mut conditions, ready(world, of, now_ms));
        let offered =
            offered_too.then(|| offered(world, cluster.ledger, cluster.filters, of, now_ms));
        if let Some(offered) = offered.flatten() {
            turned |= condition::set(&mut conditions, offered);
        }
        let since = self.tallies.since_ms(&of.key).map(ops::moment);
        let used = self.tallies.used(&of.key).to_list();
        let mut status = json!({
            "running": tally.running,
            "waiting": tally.waiting,
            "waitingSince": since,
            "used": in_place_of(&of.status.used, &used),
        });
        if turned {
            // The list is written as a whole, and must not undo what somebody else has added to it.
            status["conditions"] = json!(conditions);
            return Some(Write::status_if_unchanged(of, &status));
        }
        let counted = Tally {
            running: of.status.running,
            waiting: of.status.waiting,
        };
        let same = tally == counted && since == of.status.waiting_since && used == of.status.used;
        (!same).then(|| Write::status(of, &status))
    }

    fn pool(&self, cluster: &Cluster<'_>, of: &Pool, now_ms: u64) -> Option<Write> {
        let allocated = cluster.usage.subtree(&of.name);
        let share = cluster.usage.share(&of.name).to_string();
        let tally = self.tallies.pool(&of.name);
        let mut conditions = of.status.conditions.clone();
        let guaranteed = guaranteed(of, &allocated, tally.waiting, now_ms);
        let turned = guaranteed.is_some_and(|it| condition::set(&mut conditions, it));
        let status = ResourcePoolStatus {
            allocated: allocated.to_list(),
            dominant_share: Some(share),
            running: tally.running,
            waiting: tally.waiting,
            conditions,
        };
        if status == of.status {
            return None;
        }
        let mut patch = json!({
            "allocated": in_place_of(&of.status.allocated, &status.allocated),
            "dominantShare": status.dominant_share,
            "running": status.running,
            "waiting": status.waiting,
        });
        if turned {
            patch["conditions"] = json!(status.conditions);
            return Some(Write::status_if_unchanged(of, &patch));
        }
        Some(Write::status(of, &patch))
    }
}

/// The patch that makes the one list the other. A merge keeps what the patch does not name: resources no longer used are
/// named as null.
fn in_place_of(before: &ResourceList, after: &ResourceList) -> Value {
    let mut list = json!(after);
    for (gone, _) in before.iter() {
        if after.get(gone).is_none() {
            list[gone] = Value::Null;
        }
    }
    list
}

/// Whether an agent came, went, or has another size.
fn is_resized(delta: &Delta<Agent>) -> bool {
    let size = |agent: Option<&Agent>| agent.map(|agent| agent.allocatable.clone());
    size(delta.old.as_deref()) != size(delta.new.as_deref())
}

fn ready(world: &World, of: &Framework, now_ms: u64) -> Condition {
    let missing = of.all_pools().find(|pool| world.pools.get(*pool).is_none());
    let mut pools = of.all_pools();
    let denied = pools.find_map(|pool| world.pool_denied(&of.key.namespace, pool));
    let (status, reason, message) = match (denied, missing) {
        (Some(denied), _) => ("False", "PoolForbidden", Some(denied.to_string())),
        (None, Some(pool)) => (
            "False",
            "NoPool",
            Some(format!("pool {pool} does not exist")),
        ),
        (None, None) => ("True", "PoolExists", None),
    };
    Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    }
}

/// Whether the pool has what it is guaranteed, as far as it wants it. `None`: nothing is, and never was.
fn guaranteed(of: &Pool, has: &Resources, waiting: i64, now_ms: u64) -> Option<Condition> {
    let mut known = of.status.conditions.iter();
    if of.guarantees.is_zero() && !known.any(|condition| condition.kind == GUARANTEED) {
        return None;
    }
    let missing = of.guarantees.saturating_sub(has);
    // Who has all the processors that it was promised waits for more than that, however much of the memory is left.
    let mut promised = of.guarantees.scalars();
    let lacks_all = promised.all(|(name, _)| !missing.get(name).is_zero());
    let is_short = waiting > 0 && !missing.is_zero() && lacks_all;
    let (status, reason) = if is_short {
        ("False", "Unmet")
    } else {
        ("True", "Met")
    };
    let message = is_short.then(|| {
        let promised = &of.guarantees;
        format!("it is guaranteed {promised}, and lacks {missing} of that while {waiting} of its tasks wait")
    });
    Some(Condition {
        kind: GUARANTEED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::model::Kept;

    #[test]
    fn a_guarantee_is_unmet_only_while_it_would_help_those_who_wait() {
        let pool = json!({
            "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": "p" },
            "spec": { "quota": { "guarantees": { "cpus": "2", "mem": "8Gi" } } },
        });
        let pool = Pool::parse(from_value(pool).unwrap(), 0);
        for (has, waiting, expected) in [
            ("cpus=1", 1, "Unmet"),
            ("cpus=1", 0, "Met"),
            ("cpus=2;mem=1Gi", 1, "Met"),
        ] {
            let list: ResourceList = has.parse().unwrap();
            let told = guaranteed(&pool, &list.exact().unwrap(), waiting, 0).unwrap();
            assert_eq!(
                told.reason.as_deref(),
                Some(expected),
                "{has}, {waiting} wait"
            );
        }
    }
}
