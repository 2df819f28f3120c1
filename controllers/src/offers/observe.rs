//! Updates the ledger when tasks, agents, reservations, frameworks or pools change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::kinds::{AgentPhase, Scheduler};
use manifests::resources::Resources;

use super::{Allocator, OfferState};
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeOwner, ChargeTarget, is_within};
use crate::model::{
    CachedAgent, CachedFramework, CachedPool, CachedReservation, CachedTask, ObjectKey, ObjectName,
    OfferRequirements, ReservationHold,
};
use crate::object_cache::{ObjectCache, ObjectDelta};

/// Returns the charge target of a bound task.
fn place(task: &CachedTask) -> Option<ChargeTarget> {
    Some(ChargeTarget {
        framework: task.framework.clone(),
        pool: task.pool.clone(),
        agent: task.agent.clone()?,
        source: task.reservation.clone(),
    })
}

/// Returns a task's charge and its target, or `None` if it holds nothing. A task that restarts
/// immediately keeps its charge; otherwise it would queue behind later tasks.
fn task_charge(task: &CachedTask) -> Option<(ChargeTarget, Resources)> {
    let place = place(task).filter(|_| task.is_active() || task.retries_now)?;
    Some((place, task.charged_resources().clone()))
}

impl Allocator {
    /// Handles a change of a task.
    pub(crate) fn observe_task(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
    ) -> Vec<QueuedWrite> {
        self.resolve_binding(&delta.latest().key, delta.new.as_deref());
        let uid = |task: &Arc<CachedTask>| task.meta.uid.clone();
        let replaced = delta.old.as_ref().map(uid) != delta.new.as_ref().map(uid);
        let before = delta.old.as_deref().and_then(task_charge);
        let after = delta.new.as_deref().and_then(task_charge);
        let mut presumed = None;
        if replaced || before != after {
            if let (Some((place, amount)), Some(old)) = (&before, &delta.old) {
                self.release(place, &ChargeOwner::Task(old.meta.uid.clone()), amount);
                self.ledger.remove_task(&place.agent, &old.meta.uid);
            }
            if let (Some((place, amount)), Some(new)) = (&after, &delta.new) {
                self.charge(place, &ChargeOwner::Task(new.meta.uid.clone()), amount);
                self.ledger.add_task(&place.agent, new);
                let unseen = self.offers.launcher(&new.meta.uid).is_none();
                if cache.is_complete() && (replaced || before.is_none()) && unseen {
                    presumed = self
                        .offers
                        .attribute_early_task(place, &new.meta.uid, amount);
                }
            }
        }
        if let Some(old) = delta.old.as_ref().filter(|_| replaced) {
            self.offers
                .record_deleted_task(place(old).as_ref(), &old.meta.uid);
        }
        for task in delta.both() {
            self.changed
                .extend(self.offers.launcher(&task.meta.uid).cloned());
        }
        let write = presumed.and_then(|offer| self.recharge(cache, &offer));
        write.into_iter().collect()
    }

    /// Recomputes the charges of accepted offers whose tasks changed since the last step. Batched,
    /// because one offer may have launched thousands of tasks. Until then, the offer is charged in
    /// addition to its tasks.
    pub(crate) fn recharge_changed(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        let changed = std::mem::take(&mut self.changed);
        let writes = changed.iter().filter_map(|key| self.recharge(cache, key));
        writes.collect()
    }

    /// Recomputes an offer's charge. Returns the write that deletes it if it has settled.
    #[must_use = "the delete is issued only once"]
    pub(super) fn recharge(&mut self, cache: &ObjectCache, key: &ObjectKey) -> Option<QueuedWrite> {
        let (due, settled) = self.offers.get(key)?.due(cache);
        self.charge_offer(key, &due);
        if settled { self.finish(key) } else { None }
    }

    /// Handles a change of an agent.
    pub(crate) fn observe_agent(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedAgent>,
    ) -> Vec<QueuedWrite> {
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
        // Outstanding offers are outdated if the agent shrank, or its attributes or maintenance
        // windows changed.
        let advertised = delta.new.as_ref().map(|a| (&a.attributes, &a.maintenance));
        let outdated = delta.old.as_ref().is_some_and(|before| {
            !total.contains(&before.allocatable)
                || advertised != Some((&before.attributes, &before.maintenance))
        });
        self.ledger.resize(&name, total);
        self.reserve(delta);
        self.reopen(cache, &name);
        if self.ledger.account(&name).is_open() && !outdated {
            return Vec::new();
        }
        let here = self.offers.on(&name).map(|entry| entry.key.clone());
        let here = here.collect();
        self.rescind_all(here)
    }

    /// Records the agent's static reservations as holds in the ledger.
    fn reserve(&mut self, delta: &ObjectDelta<CachedAgent>) {
        let held = |agent: &Option<Arc<CachedAgent>>| -> BTreeMap<ObjectKey, ReservationHold> {
            let own = agent.iter().flat_map(|agent| {
                let key = |pool: &ObjectName| ObjectKey::new("", &format!("{}/{pool}", agent.name));
                let held = |pool: &ObjectName, resources: &Resources| ReservationHold {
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
    pub(super) fn reopen(&mut self, cache: &ObjectCache, agent: &ObjectName) {
        let fit = cache.agents.get(agent).is_some_and(|agent| {
            let ready = agent.phase == AgentPhase::Ready && !agent.has_disk_pressure();
            ready && !agent.unschedulable && !agent.meta.deleting
        });
        let inherited = self
            .offers
            .on(agent)
            .any(|entry| !entry.ours && entry.may_be_accepted());
        self.ledger.open(agent, fit && !inherited);
    }

    /// Handles a change of a reservation.
    pub(crate) fn observe_reservation(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedReservation>,
    ) -> Vec<QueuedWrite> {
        let Some(key) = delta
            .new
            .as_ref()
            .or(delta.old.as_ref())
            .map(|r| r.key.clone())
        else {
            return Vec::new();
        };
        let agents = |r: &Option<Arc<CachedReservation>>| -> BTreeSet<ObjectName> {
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
                let held = cache.held(reservation, agent);
                self.ledger.hold(agent, &key, Some(held));
            }
        }
        // A parent reservation does not hold the part that a nested one takes.
        let from = delta.both().filter_map(|part| part.from.as_ref());
        for outer in from.filter_map(|from| cache.reservations.get(from)) {
            for agent in before.union(&after).filter(|agent| outer.is_on(agent)) {
                let held = cache.held(outer, agent);
                self.ledger.hold(agent, &outer.key, Some(held));
            }
        }
        self.freed = true;
        let versions = delta.new.as_ref().zip(delta.old.as_ref());
        let shrank = versions.is_some_and(|(new, old)| !new.resources.contains(&old.resources));
        let exclusive = delta.new.as_ref().filter(|r| r.exclusive);
        let touched = before.union(&after);
        let unwanted = touched
            .flat_map(|agent| self.offers.on(agent))
            .filter(|entry| {
                let here = after.contains(&entry.place.agent);
                if entry.place.source.as_ref() == Some(&key) {
                    return shrank || !here;
                }
                here && exclusive.is_some_and(|r| !is_within(&entry.pool, &r.pool))
            });
        let unwanted = unwanted.map(|entry| entry.key.clone()).collect();
        self.rescind_all(unwanted)
    }

    /// Handles a change of a framework.
    pub(crate) fn observe_framework(
        &mut self,
        delta: &ObjectDelta<CachedFramework>,
    ) -> Vec<QueuedWrite> {
        let key = &delta.latest().key;
        let (old, new) = (delta.old.as_deref(), delta.new.as_deref());
        self.shares
            .set_default_pool(key, new.map(|framework| &framework.pool));
        if new.is_some_and(|framework| framework.scheduler == Scheduler::External) {
            self.externals.insert(key.clone());
        } else {
            self.externals.remove(key);
        }
        if self.externals.contains(key) && new.is_some_and(|new| new.demand.terms.shared) {
            self.sharers.insert(key.clone());
        } else {
            self.sharers.remove(key);
        }
        self.freed = true;
        if should_revive(old, new) {
            self.filters.revive(key);
            self.external_state.revive(key);
        }
        let Some(old) = old else {
            return Vec::new();
        };
        let same = new.is_some_and(|new| terms(new) == terms(old));
        if same && new.is_some_and(|new| new.open_pools().eq(old.open_pools())) {
            return Vec::new();
        }
        let unwanted = self.offers.of(key).filter(|entry| {
            let kept = new.is_some_and(|new| {
                let open = new.open_pools().any(|pool| *pool == entry.pool);
                // A Mesos framework that suppresses offers may still accept the outstanding ones.
                // Flink does this.
                let standing = new.is_mesos
                    && new.can_receive_offers()
                    && new.all_pools().any(|pool| *pool == entry.pool);
                same && (open || standing)
            });
            !kept
        });
        let mut unwanted: Vec<ObjectKey> = unwanted.map(|entry| entry.key.clone()).collect();
        if old.demand.terms.shared {
            unwanted.extend(self.shared_with(key));
        }
        self.rescind_all(unwanted)
    }

    /// Handles a change of pool access: rescinds offers in pools that their namespace may no longer
    /// use.
    pub(crate) fn observe_pool_access(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        self.external_state.revive_all();
        self.freed = true;
        let denied = self.offers.iter().filter(|entry| {
            let denied = cache.pool_denied(&entry.key.namespace, &entry.pool);
            denied.is_some()
        });
        let denied = denied.map(|entry| entry.key.clone()).collect();
        self.rescind_all(denied)
    }

    /// Handles a change of a pool.
    pub(crate) fn observe_pool(&mut self, delta: &ObjectDelta<CachedPool>) -> Vec<QueuedWrite> {
        let pool = delta.latest();
        self.shares.set_pool(&pool.name, delta.new.as_ref());
        self.external_state.revive_all();
        self.freed = true;
        let limits = |p: &Option<Arc<CachedPool>>| p.as_ref().map(|p| p.limits.clone());
        let limited = limits(&delta.old) != limits(&delta.new);
        let promised = |p: &Option<Arc<CachedPool>>| {
            let guarantees = p.as_ref().map(|p| p.guarantees.clone());
            guarantees.unwrap_or_default()
        };
        let owed = !promised(&delta.old).contains(&promised(&delta.new));
        let versions = delta.old.as_ref().zip(delta.new.as_ref());
        let weighed = versions.is_some_and(|(old, new)| old.weight_milli != new.weight_milli);
        if !limited && !owed && !weighed {
            return Vec::new();
        }
        let unwanted = self.offers.iter().filter(|entry| {
            let own = is_within(&entry.pool, &pool.name);
            // Offers to other pools may block a raised guarantee. A new weight changes every share.
            entry.phase == OfferState::Open && (limited && own || owed && !own || weighed)
        });
        let unwanted = unwanted.map(|entry| entry.key.clone()).collect();
        self.rescind_all(unwanted)
    }
}

/// Returns the settings that an offer depends on. If any changes, the framework's offers are
/// rescinded.
fn terms(of: &CachedFramework) -> (Scheduler, Option<u64>, &OfferRequirements) {
    (of.scheduler, of.offer_timeout_ms, &of.demand.terms)
}

/// Whether to clear the framework's filters: it widened its demand, or a new scheduler connected
/// that has not declined anything yet.
fn should_revive(old: Option<&CachedFramework>, new: Option<&CachedFramework>) -> bool {
    let Some((old, new)) = old.zip(new) else {
        return true;
    };
    (old.scheduler, old.offer_timeout_ms) != (new.scheduler, new.offer_timeout_ms)
        || old.stream() != new.stream()
        || new.demand.is_wider_than(&old.demand)
}
