//! Updates the ledger when tasks, agents, frameworks or pools change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Toleration;
use manifests::kinds::Scheduler;
use manifests::resources::{REVOCABLE_CPUS, Resources};

use super::{Allocator, OfferState};
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeOwner, ChargeTarget, is_within};
use crate::model::{
    CachedAgent, CachedFramework, CachedPool, CachedTask, ObjectKey, ObjectName, OfferRequirements,
    ReservationHold,
};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::placement::may_offer;
use crate::preempt::is_nomination;

/// Returns the charge target of a task, or `None` if the task is not bound to an agent.
fn charge_target(task: &CachedTask) -> Option<ChargeTarget> {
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
    let target = charge_target(task).filter(|_| task.is_active() || task.retries_now)?;
    Some((target, task.charged_resources().clone()))
}

impl Allocator {
    /// Handles a change of a task.
    pub(crate) fn observe_task(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
    ) -> Vec<QueuedWrite> {
        self.resolve_binding(&delta.latest().key, delta.new.as_deref());
        self.resolve_launch(delta);
        let uid = |task: &Arc<CachedTask>| task.meta.uid.clone();
        let replaced = delta.old.as_ref().map(uid) != delta.new.as_ref().map(uid);
        let before = delta.old.as_deref().and_then(task_charge);
        let after = delta.new.as_deref().and_then(task_charge);
        let [left, taken] = [(&before, &delta.old), (&after, &delta.new)].map(|(charge, task)| {
            let (target, _) = charge.as_ref()?;
            task.as_ref()?.has_address().then_some(&target.agent)
        });
        if left != taken {
            left.into_iter()
                .for_each(|agent| self.ledger.release_address(agent));
            taken
                .into_iter()
                .for_each(|agent| self.ledger.charge_address(agent));
        }
        let mut presumed = None;
        let [reserved_before, reserved] =
            [&delta.old, &delta.new].map(|task| Some(&task.as_ref()?.reserved));
        if replaced || before != after || reserved_before != reserved {
            if let (Some((target, amount)), Some(old)) = (&before, &delta.old) {
                self.count_running(old, old.pool.as_ref(), false);
                self.ledger.record_task_end(&target.agent, amount);
                self.release(
                    target,
                    &old.reserved,
                    &ChargeOwner::Task(old.meta.uid.clone()),
                    amount,
                );
                self.ledger.remove_task(&target.agent, &old.meta.uid);
            }
            if let (Some((target, amount)), Some(new)) = (&after, &delta.new) {
                self.count_running(new, new.pool.as_ref(), true);
                self.charge(
                    target,
                    &new.reserved,
                    &ChargeOwner::Task(new.meta.uid.clone()),
                    amount,
                );
                self.ledger.add_task(&target.agent, new);
                let unseen = self.offers.launching_offer(&new.meta.uid).is_none();
                if cache.is_complete() && (replaced || before.is_none()) && unseen {
                    presumed = self
                        .offers
                        .attribute_early_task(target, &new.meta.uid, amount);
                }
            }
        } else if let (Some((target, _)), Some(old), Some(new)) = (&after, &delta.old, &delta.new)
            && (old.labels != new.labels || old.shape.csi_claims().ne(new.shape.csi_claims()))
        {
            self.ledger.remove_task(&target.agent, &old.meta.uid);
            self.ledger.add_task(&target.agent, new);
        }
        if let Some(old) = delta.old.as_ref().filter(|_| replaced) {
            self.offers
                .record_deleted_task(charge_target(old).as_ref(), &old.meta.uid);
        }
        for task in delta.versions() {
            self.changed_offers
                .extend(self.offers.launching_offer(&task.meta.uid).cloned());
        }
        let write = presumed.and_then(|offer| self.recharge(cache, &offer));
        write.into_iter().collect()
    }

    /// Recomputes the charges of accepted offers whose tasks changed since the last step. This is
    /// done once per step, because one offer may have launched thousands of tasks. Until it runs,
    /// both the offer and its tasks are charged.
    pub(crate) fn recharge_changed(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        let changed = std::mem::take(&mut self.changed_offers);
        let writes = changed.iter().filter_map(|key| self.recharge(cache, key));
        writes.collect()
    }

    /// Recomputes an offer's charge. Returns the write that deletes it if it has settled.
    #[must_use = "the delete is issued only once"]
    pub(super) fn recharge(&mut self, cache: &ObjectCache, key: &ObjectKey) -> Option<QueuedWrite> {
        let offer = self.offers.get(key)?;
        let (due, settled) = offer.due_charge(cache);
        let is_used =
            matches!(&offer.phase, OfferState::Accepted(launched) if !launched.is_empty());
        if settled
            && is_used
            && !offer.removing
            && let Some(history) = self.demands.history(offer.framework())
        {
            history.record_remainder(offer, &offer.remainder(cache));
        }
        self.charge_offer(key, &due);
        if settled {
            self.abandon_launches(key);
            self.delete_settled(key)
        } else {
            None
        }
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
        let mut total = delta
            .new
            .as_ref()
            .map(|a| a.allocatable.clone())
            .unwrap_or_default();
        let [revocable_before, revocable] =
            [&delta.old, &delta.new].map(|a| a.as_ref().map(|a| a.revocable_cpus));
        total.set(REVOCABLE_CPUS, revocable.unwrap_or_default());
        // Outstanding offers are outdated if the agent shrank, or its attributes or maintenance
        // windows changed.
        let advertised = delta.new.as_ref().map(|a| (&a.attributes, &a.maintenance));
        let outdated = delta.old.as_ref().is_some_and(|before| {
            !total.contains(&before.allocatable)
                || advertised != Some((&before.attributes, &before.maintenance))
        });
        self.ledger.set_capacity(&name, total);
        self.daemon_holds.observe(delta, self.now_ms);
        self.update_static_reservations(cache, &name);
        self.update_agent_open(cache, &name);
        let account = self.ledger.account(&name);
        let agent = delta
            .new
            .as_ref()
            .filter(|_| account.is_open() && !outdated);
        let is_alike = delta
            .old
            .as_ref()
            .zip(delta.new.as_ref())
            .is_some_and(|(old, new)| {
                (&old.taints, old.unschedulable, &old.drain)
                    == (&new.taints, new.unschedulable, &new.drain)
            });
        let is_alike = is_alike && !outdated && (account.is_open() || account.is_only_cordoned);
        let here = self.offers.on_agent(&name).filter(|entry| {
            // Pending tasks may tolerate what their framework does not.
            if is_alike && !entry.fitting.is_empty() {
                return false;
            }
            let framework = cache.frameworks.get(&entry.target.framework);
            let recipient = framework.zip(cache.pools.get(&entry.pool));
            let agent =
                agent.filter(|_| revocable >= revocable_before || !entry.resources.has_revocable());
            agent.is_none_or(|agent| {
                recipient.is_some_and(|(framework, pool)| {
                    !may_offer(cache, framework, pool, agent, self.now_ms)
                })
            })
        });
        let here = here.map(|entry| entry.key.clone()).collect();
        self.rescind_all(here)
    }

    /// Records the agent's static reservations as holds in the ledger, without what Mesos
    /// reservations for a descendant pool have taken from them.
    pub(super) fn update_static_reservations(&mut self, cache: &ObjectCache, name: &ObjectName) {
        let configured = cache
            .agents
            .get(name)
            .into_iter()
            .flat_map(|agent| &agent.reserved);
        let mut left: BTreeMap<&ObjectName, Resources> = BTreeMap::new();
        for (pool, resources) in configured {
            left.insert(pool, resources.clone());
        }
        let holds = self.ledger.account(name).holds().keys();
        let is_static = |key: &&ObjectKey| key.namespace.is_empty() && !is_nomination(key);
        let mut stale: BTreeSet<ObjectKey> = holds.clone().filter(is_static).cloned().collect();
        let dynamic = holds.filter_map(|key| cache.reservations.get(key));
        for part in dynamic.filter(|part| part.refines_static()) {
            let mut above = left.iter_mut().rev();
            let above = above.find(|(pool, _)| ***pool != part.pool && is_within(&part.pool, pool));
            if let Some((_, resources)) = above {
                *resources = resources.saturating_sub(&part.resources);
            }
        }
        for (pool, resources) in left {
            let key = ObjectKey::new("", &format!("{name}/{pool}"));
            stale.remove(&key);
            let held = ReservationHold {
                framework: None,
                pool: pool.clone(),
                resources,
                exclusive: false,
                nominee_leaves_ms: 0,
            };
            self.ledger.set_hold(name, &key, Some(held));
        }
        for key in &stale {
            self.ledger.set_hold(name, key, None);
        }
    }

    /// Opens or closes an agent for new offers.
    pub(super) fn update_agent_open(&mut self, cache: &ObjectCache, agent: &ObjectName) {
        let fit = cache
            .agents
            .get(agent)
            .filter(|agent| agent.is_ready() && !agent.has_disk_pressure() && !agent.meta.deleting)
            .filter(|it| !self.retiring.contains(agent) && it.ends_ms().is_none());
        let inherited = self
            .offers
            .on_agent(agent)
            .any(|entry| !entry.is_current_term && entry.may_be_accepted());
        // A drain cordons its agent only with its first write.
        let is_cordoned = fit
            .filter(|_| !inherited)
            .map(|agent| agent.unschedulable || agent.drain.is_some());
        self.ledger.set_open(agent, is_cordoned == Some(false));
        self.ledger
            .set_only_cordoned(agent, is_cordoned == Some(true));
    }

    /// Handles a change of a framework.
    pub(crate) fn observe_framework(
        &mut self,
        delta: &ObjectDelta<CachedFramework>,
    ) -> Vec<QueuedWrite> {
        let key = &delta.latest().key;
        let old = delta.old.as_deref();
        let new = delta.new.as_deref();
        self.shares
            .set_default_pool(key, new.map(|framework| &framework.pool));
        if new.is_some_and(|framework| framework.scheduler == Scheduler::External) {
            self.externals.insert(key.clone());
        } else if self.externals.remove(key) {
            self.external_state.forget(key);
        }
        if self.externals.contains(key) && new.is_some_and(|new| new.demand.requirements.shared) {
            self.sharers.insert(key.clone());
        } else {
            self.sharers.remove(key);
        }
        // The allocator's own writes to the status free nothing.
        self.freed |= old
            .zip(new)
            .is_none_or(|(old, new)| !new.is_served_like(old));
        if should_revive(old, new) {
            self.filters.revive(key);
            self.external_state.revive(key);
        }
        let Some(old) = old else {
            return Vec::new();
        };
        let same =
            new.is_some_and(|new| !new.meta.deleting && offer_settings(new) == offer_settings(old));
        let listens_alike = |new: &CachedFramework| {
            new.can_receive_offers() == old.can_receive_offers()
                && new.unsuppressed_pools().eq(old.unsuppressed_pools())
        };
        if same && new.is_some_and(listens_alike) {
            return Vec::new();
        }
        let unwanted = self.offers.for_framework(key).filter(|entry| {
            let kept = new.is_some_and(|new| {
                let open = new.unsuppressed_pools().any(|pool| *pool == entry.pool);
                // A Mesos framework that suppresses offers may still accept the outstanding ones.
                // Flink does this.
                let outstanding = new.is_mesos
                    && new.can_receive_offers()
                    && new.all_pools().any(|pool| *pool == entry.pool);
                same && (open || outstanding)
            });
            !kept
        });
        let mut unwanted: Vec<ObjectKey> = unwanted.map(|entry| entry.key.clone()).collect();
        if old.demand.requirements.shared {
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
        let limits = |p: &Option<Arc<CachedPool>>| {
            let p = p.as_ref()?;
            let terms = (p.is_revocable, p.run_time, p.max_running);
            Some((p.limits.clone(), p.tolerations.clone(), terms))
        };
        let limited = limits(&delta.old) != limits(&delta.new);
        let guarantees_of = |p: &Option<Arc<CachedPool>>| {
            let guarantees = p.as_ref().map(|p| p.guarantees.clone());
            guarantees.unwrap_or_default()
        };
        let guarantee_raised = !guarantees_of(&delta.old).contains(&guarantees_of(&delta.new));
        let versions = delta.old.as_ref().zip(delta.new.as_ref());
        let weight_changed =
            versions.is_some_and(|(old, new)| old.weight_milli != new.weight_milli);
        if !limited && !guarantee_raised && !weight_changed {
            return Vec::new();
        }
        let unwanted = self.offers.iter().filter(|entry| {
            let own = is_within(&entry.pool, &pool.name);
            // If the guarantee was raised, offers to other pools may hold the resources that it
            // needs. If the weight changed, every pool's share is affected.
            entry.phase == OfferState::Open
                && (limited && own || guarantee_raised && !own || weight_changed)
        });
        let unwanted = unwanted.map(|entry| entry.key.clone()).collect();
        self.rescind_all(unwanted)
    }
}

/// Returns the settings that an offer depends on. If any changes, the framework's offers are
/// rescinded.
fn offer_settings(
    framework: &CachedFramework,
) -> (Scheduler, &[Toleration], Option<u64>, &OfferRequirements) {
    (
        framework.scheduler,
        &framework.tolerations,
        framework.offer_timeout_ms,
        &framework.demand.requirements,
    )
}

/// Whether to clear the framework's filters: it widened its demand, or a new scheduler connected
/// that has not declined anything yet.
fn should_revive(old: Option<&CachedFramework>, new: Option<&CachedFramework>) -> bool {
    let Some((old, new)) = old.zip(new) else {
        return true;
    };
    offer_settings(old) != offer_settings(new)
        || old.stream_id() != new.stream_id()
        || new.demand.is_wider_than(&old.demand)
}
