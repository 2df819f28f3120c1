//! Keeps the ledger as the world changes: tasks, agents, reservations, frameworks and pools.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::kinds::{AgentPhase, Scheduler};
use manifests::resources::Resources;

use super::{Allocator, Phase};
use crate::effect::Write;
use crate::ledger::{Payer, Place, is_within};
use crate::model::{Agent, Framework, Held, Key, Name, Pool, Reservation, Task, Terms};
use crate::world::{Delta, World};

/// Where a task is bound.
fn place(task: &Task) -> Option<Place> {
    Some(Place {
        framework: task.framework.clone(),
        pool: task.pool.clone(),
        agent: task.agent.clone()?,
        source: task.reservation.clone(),
    })
}

/// What a task is charged, and where; `None` for one that holds nothing. Nobody takes the place of a
/// task that is stopped only to run again: it would wait behind those that came later.
fn burden(task: &Task) -> Option<(Place, Resources)> {
    let place = place(task).filter(|_| task.is_active() || task.returns)?;
    Some((place, task.taken().clone()))
}

impl Allocator {
    /// A task changed.
    pub fn observe_task(&mut self, world: &World, delta: &Delta<Task>) -> Vec<Write> {
        self.arrive(&delta.latest().key, delta.new.as_deref());
        let uid = |task: &Arc<Task>| task.meta.uid.clone();
        let replaced = delta.old.as_ref().map(uid) != delta.new.as_ref().map(uid);
        let before = delta.old.as_deref().and_then(burden);
        let after = delta.new.as_deref().and_then(burden);
        let mut presumed = None;
        if replaced || before != after {
            if let (Some((place, amount)), Some(old)) = (&before, &delta.old) {
                self.release(place, &Payer::Task(old.meta.uid.clone()), amount);
                self.ledger.leave(&place.agent, &old.meta.uid);
            }
            if let (Some((place, amount)), Some(new)) = (&after, &delta.new) {
                self.charge(place, &Payer::Task(new.meta.uid.clone()), amount);
                self.ledger.guest(&place.agent, new);
                let unseen = self.book.launcher(&new.meta.uid).is_none();
                if world.is_complete() && (replaced || before.is_none()) && unseen {
                    presumed = self.book.presume(place, &new.meta.uid, amount);
                }
            }
        }
        if let Some(old) = delta.old.as_ref().filter(|_| replaced) {
            self.book.bury(place(old).as_ref(), &old.meta.uid);
        }
        for task in delta.both() {
            self.changed
                .extend(self.book.launcher(&task.meta.uid).cloned());
        }
        let write = presumed.and_then(|offer| self.recharge(world, &offer));
        write.into_iter().collect()
    }

    /// Reckons the accepted offers anew whose tasks have changed since the last step: each once, because one may have
    /// launched thousands, and all of them count. Until then such an offer is charged beside its tasks.
    pub fn reckon(&mut self, world: &World) -> Vec<Write> {
        let changed = std::mem::take(&mut self.changed);
        let writes = changed.iter().filter_map(|key| self.recharge(world, key));
        writes.collect()
    }

    /// Reckons anew what an offer is charged for; a settled one is removed.
    #[must_use = "the removal is asked for only once"]
    pub(super) fn recharge(&mut self, world: &World, key: &Key) -> Option<Write> {
        let (due, settled) = self.book.get(key)?.due(world);
        self.charge_offer(key, &due);
        if settled { self.finish(key) } else { None }
    }

    /// An agent changed.
    pub fn observe_agent(&mut self, world: &World, delta: &Delta<Agent>) -> Vec<Write> {
        let Some(name) = delta
            .new
            .as_ref()
            .or(delta.old.as_ref())
            .map(|a| a.name.clone())
        else {
            return Vec::new();
        };
        let total = delta
            .new
            .as_ref()
            .map(|a| a.allocatable.clone())
            .unwrap_or_default();
        // What stands was sized for more than there is now, or tells of attributes or maintenance that have changed.
        let told = delta.new.as_ref().map(|a| (&a.attributes, &a.maintenance));
        let outdated = delta.old.as_ref().is_some_and(|before| {
            !total.contains(&before.allocatable)
                || told != Some((&before.attributes, &before.maintenance))
        });
        self.ledger.resize(&name, total);
        self.reserve(delta);
        self.reopen(world, &name);
        if self.ledger.account(&name).is_open() && !outdated {
            return Vec::new();
        }
        let here = self.book.on(&name).map(|entry| entry.key.clone());
        let here = here.collect();
        self.doom(here)
    }

    /// What the agent holds for pools by its own word is held as by a reservation.
    fn reserve(&mut self, delta: &Delta<Agent>) {
        let held = |agent: &Option<Arc<Agent>>| -> BTreeMap<Key, Held> {
            let own = agent.iter().flat_map(|agent| {
                let key = |pool: &Name| Key::new("", &format!("{}/{pool}", agent.name));
                let held = |pool: &Name, resources: &Resources| Held {
                    pool: pool.clone(),
                    resources: resources.clone(),
                    exclusive: false,
                };
                let all = agent.reserved.iter();
                all.map(move |(pool, resources)| (key(pool), held(pool, resources)))
            });
            own.collect()
        };
        let (before, after) = (held(&delta.old), held(&delta.new));
        let name = &delta.latest().name;
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            self.ledger.hold(name, key, None);
        }
        for (key, held) in after {
            if before.get(&key) != Some(&held) {
                self.ledger.hold(name, &key, Some(held));
            }
        }
    }

    /// Opens or closes an agent for new offers.
    pub(super) fn reopen(&mut self, world: &World, agent: &Name) {
        let fit = world.agents.get(agent).is_some_and(|agent| {
            let ready = agent.phase == AgentPhase::Ready && !agent.is_pressed();
            ready && !agent.unschedulable && !agent.meta.deleting
        });
        let inherited = self
            .book
            .on(agent)
            .any(|entry| !entry.ours && entry.may_be_accepted());
        self.ledger.open(agent, fit && !inherited);
    }

    /// A reservation changed.
    pub fn observe_reservation(&mut self, world: &World, delta: &Delta<Reservation>) -> Vec<Write> {
        let Some(key) = delta
            .new
            .as_ref()
            .or(delta.old.as_ref())
            .map(|r| r.key.clone())
        else {
            return Vec::new();
        };
        let agents = |r: &Option<Arc<Reservation>>| -> BTreeSet<Name> {
            r.iter()
                .flat_map(|r| &r.status.agents)
                .map(|a| a.as_str().into())
                .collect()
        };
        let (before, after) = (agents(&delta.old), agents(&delta.new));
        for agent in before.difference(&after) {
            self.ledger.hold(agent, &key, None);
        }
        if let Some(reservation) = &delta.new {
            for agent in &after {
                let held = world.held(reservation, agent);
                self.ledger.hold(agent, &key, Some(held));
            }
        }
        // What is cut out of another reservation, that one does not hold.
        let from = delta.both().filter_map(|part| part.from.as_ref());
        for outer in from.filter_map(|from| world.reservations.get(from)) {
            for agent in before.union(&after).filter(|agent| outer.is_on(agent)) {
                let held = world.held(outer, agent);
                self.ledger.hold(agent, &outer.key, Some(held));
            }
        }
        self.freed = true;
        let versions = delta.new.as_ref().zip(delta.old.as_ref());
        let shrank = versions.is_some_and(|(new, old)| !new.resources.contains(&old.resources));
        let exclusive = delta.new.as_ref().filter(|r| r.exclusive);
        let touched = before.union(&after);
        let unwanted = touched
            .flat_map(|agent| self.book.on(agent))
            .filter(|entry| {
                let here = after.contains(&entry.place.agent);
                if entry.place.source.as_ref() == Some(&key) {
                    return shrank || !here;
                }
                here && exclusive.is_some_and(|r| !is_within(&entry.pool, &r.pool))
            });
        let unwanted = unwanted.map(|entry| entry.key.clone()).collect();
        self.doom(unwanted)
    }

    /// A framework changed.
    pub fn observe_framework(&mut self, delta: &Delta<Framework>) -> Vec<Write> {
        let key = &delta.latest().key;
        let (old, new) = (delta.old.as_deref(), delta.new.as_deref());
        self.shares
            .settle(key, new.map(|framework| &framework.pool));
        if new.is_some_and(|framework| framework.scheduler == Scheduler::External) {
            self.externals.insert(key.clone());
        } else {
            self.externals.remove(key);
        }
        if self.externals.contains(key) && new.is_some_and(|new| new.appetite.terms.shared) {
            self.sharers.insert(key.clone());
        } else {
            self.sharers.remove(key);
        }
        self.freed = true;
        if asks_anew(old, new) {
            self.filters.revive(key);
            self.guests.revive(key);
        }
        let Some(old) = old else {
            return Vec::new();
        };
        let same = new.is_some_and(|new| terms(new) == terms(old));
        if same && new.is_some_and(|new| new.open_pools().eq(old.open_pools())) {
            return Vec::new();
        }
        let unwanted = self.book.of(key).filter(|entry| {
            let kept = new.is_some_and(|new| {
                let open = new.open_pools().any(|pool| *pool == entry.pool);
                // A framework of Mesos that wants no more may still accept what it has: Flink suppresses first.
                let standing = new.speaks_mesos
                    && new.listens()
                    && new.all_pools().any(|pool| *pool == entry.pool);
                same && (open || standing)
            });
            !kept
        });
        let mut unwanted: Vec<Key> = unwanted.map(|entry| entry.key.clone()).collect();
        if old.appetite.terms.shared {
            unwanted.extend(self.shared_with(key));
        }
        self.doom(unwanted)
    }

    /// Namespaces may use other pools than before: offers in pools that are closed to them are withdrawn.
    pub fn observe_pool_access(&mut self, world: &World) -> Vec<Write> {
        self.guests.revive_all();
        self.freed = true;
        let denied = self.book.iter().filter(|entry| {
            let denied = world.pool_denied(&entry.key.namespace, &entry.pool);
            denied.is_some()
        });
        let denied = denied.map(|entry| entry.key.clone()).collect();
        self.doom(denied)
    }

    /// A pool changed.
    pub fn observe_pool(&mut self, delta: &Delta<Pool>) -> Vec<Write> {
        let pool = delta.latest();
        self.shares.establish(&pool.name, delta.new.as_ref());
        self.guests.revive_all();
        self.freed = true;
        let limits = |p: &Option<Arc<Pool>>| p.as_ref().map(|p| p.limits.clone());
        let limited = limits(&delta.old) != limits(&delta.new);
        let promised = |p: &Option<Arc<Pool>>| {
            let guarantees = p.as_ref().map(|p| p.guarantees.clone());
            guarantees.unwrap_or_default()
        };
        let owed = !promised(&delta.old).contains(&promised(&delta.new));
        let versions = delta.old.as_ref().zip(delta.new.as_ref());
        let weighed = versions.is_some_and(|(old, new)| old.weight_milli != new.weight_milli);
        if !limited && !owed && !weighed {
            return Vec::new();
        }
        let unwanted = self.book.iter().filter(|entry| {
            let own = is_within(&entry.pool, &pool.name);
            // What others are offered may be in the way of a new promise. A new weight changes every share.
            entry.phase == Phase::Open && (limited && own || owed && !own || weighed)
        });
        let unwanted = unwanted.map(|entry| entry.key.clone()).collect();
        self.doom(unwanted)
    }
}

/// What an offer was made by. When any of it changes, it is made anew.
fn terms(of: &Framework) -> (Scheduler, Option<u64>, &Terms) {
    (of.scheduler, of.offer_timeout_ms, &of.appetite.terms)
}

/// Whether what was declined may be offered again: the framework wants more than before, or another program
/// listens, which has declined nothing yet.
fn asks_anew(old: Option<&Framework>, new: Option<&Framework>) -> bool {
    let Some((old, new)) = old.zip(new) else {
        return true;
    };
    (old.scheduler, old.offer_timeout_ms) != (new.scheduler, new.offer_timeout_ms)
        || old.stream() != new.stream()
        || new.appetite.asks_more_than(&old.appetite)
}
