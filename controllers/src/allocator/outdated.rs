//! Finds the offers that a change of an agent, a framework or a pool has made wrong. They are rescinded,
//! and a later round offers their resources on the new terms.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Toleration;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Scheduler;

use crate::fairness::Shares;
use crate::ledger::{AgentAccount, is_within};
use crate::model::{CachedAgent, CachedFramework, CachedPool, ObjectKey, OfferRequirements};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::placement::may_offer;
use crate::time::UnixMillis;
use crate::tracked_offers::{FilterKey, OfferIndex, OfferState, TrackedOffer};

/// Returns the offers that the change of an agent outdates. `account` already reflects the change.
pub(super) fn by_agent(
    cache: &ObjectCache,
    offers: &OfferIndex,
    account: &AgentAccount,
    delta: &ObjectDelta<CachedAgent>,
    has_shrunk: bool,
    now: UnixMillis,
) -> Vec<ObjectKey> {
    let on_agent = offers.on_agent(&delta.latest().name);
    let old = delta.old.as_deref();
    let Some(agent) = delta.new.as_deref() else {
        return keys(on_agent);
    };

    // Every offer states the agent's attributes and maintenance, and may include what it has lost.
    if has_shrunk
        || old.is_some_and(|old| {
            old.attributes != agent.attributes || old.maintenance != agent.maintenance
        })
    {
        return keys(on_agent);
    }

    let has_same_restrictions = old.is_some_and(|old| {
        old.taints == agent.taints
            && old.unschedulable == agent.unschedulable
            && old.drain == agent.drain
    });
    let is_usable = account.is_open() || account.is_only_cordoned;
    let has_fewer_revocable = old.is_some_and(|old| agent.revocable_cpus < old.revocable_cpus);
    keys(on_agent.filter(|offer| {
        // The offer is for pending tasks, which may tolerate a taint or cordon that their framework does
        // not. Keep it while those are unchanged, or each status update would rescind it.
        if has_same_restrictions && is_usable && !offer.fitting.is_empty() {
            return false;
        }
        if !account.is_open() || has_fewer_revocable && offer.resources.has_revocable() {
            return true;
        }
        let framework = cache.frameworks.get(&offer.target.framework);
        let recipient = framework.zip(cache.pools.get(&offer.pool));
        recipient.is_some_and(|(framework, pool)| !may_offer(framework, pool, agent, now))
    }))
}

/// Returns the offers that a framework no longer wants, or no longer on their terms.
pub(super) fn by_framework(
    offers: &OfferIndex,
    delta: &ObjectDelta<CachedFramework>,
) -> Vec<ObjectKey> {
    let Some(old) = delta.old.as_deref() else {
        return Vec::new();
    };
    let made_to_it = offers.for_framework(&old.key);
    let mut outdated = match delta.new.as_deref() {
        Some(new) if new.has_no_scheduler() && !old.has_no_scheduler() => keys(made_to_it),
        Some(new) if !new.meta.deleting && offer_settings(new) == offer_settings(old) => {
            if new.can_receive_offers() == old.can_receive_offers()
                && new.unsuppressed_pools().eq(old.unsuppressed_pools())
                && new.demand.chooses_agents == old.demand.chooses_agents
            {
                return Vec::new();
            }
            keys(made_to_it.filter(|offer| !may_keep(new, offer)))
        }
        Some(_) | None => keys(made_to_it),
    };

    // Offers to other frameworks name this one as a sharer, which it may no longer be.
    if old.demand.requirements.shared {
        let shared = offers
            .iter()
            .filter(|offer| offer.shared_with.contains(&old.key));
        outdated.extend(keys(shared));
    }
    outdated
}

/// Returns the offers to frameworks without a scheduler that another framework may want now.
pub(super) fn unattended(offers: &OfferIndex, wanted_by: &CachedFramework) -> Vec<ObjectKey> {
    let wants_offers = wanted_by.wants_grants()
        && !wanted_by.has_no_scheduler()
        && wanted_by.unsuppressed_pools().next().is_some();
    if !wants_offers {
        return Vec::new();
    }
    keys(
        offers
            .unattended()
            .filter(|offer| offer.target.framework != wanted_by.key),
    )
}

/// Returns the offers to frameworks without a scheduler that had what another framework no longer declines.
pub(super) fn by_expired_filters(offers: &OfferIndex, expired: &[FilterKey]) -> Vec<ObjectKey> {
    keys(expired.iter().flat_map(|(framework, _, agent)| {
        let on_agent = offers.on_agent(agent);
        on_agent.filter(move |offer| offer.is_unattended && offer.target.framework != *framework)
    }))
}

fn may_keep(framework: &CachedFramework, offer: &TrackedOffer) -> bool {
    // A scheduler that chooses agents needs only an offer that is the turn of a task.
    if framework.demand.chooses_agents && !offer.is_protected {
        return false;
    }
    if framework
        .unsuppressed_pools()
        .any(|pool| *pool == offer.pool)
    {
        return true;
    }
    // A Mesos framework that suppresses offers may still accept the outstanding ones. Flink does this.
    framework.is_mesos
        && framework.can_receive_offers()
        && framework.all_pools().any(|pool| *pool == offer.pool)
}

/// Returns the offers in pools that their namespace may no longer use.
pub(super) fn by_pool_access(cache: &ObjectCache, offers: &OfferIndex) -> Vec<ObjectKey> {
    keys(offers.iter().filter(|offer| {
        cache
            .pool_denied(&offer.key.namespace, &offer.pool)
            .is_some()
    }))
}

/// Returns the open offers that conflict with the new settings of a pool.
pub(super) fn by_pool(offers: &OfferIndex, delta: &ObjectDelta<CachedPool>) -> Vec<ObjectKey> {
    let pool = delta.latest();

    let limits = |pool: &Option<Arc<CachedPool>>| {
        let pool = pool.as_ref()?;
        let terms = (pool.is_revocable, pool.run_time, pool.max_running);
        Some((pool.limits.clone(), pool.tolerations.clone(), terms))
    };
    let terms_changed = limits(&delta.old) != limits(&delta.new);
    let guarantees_of = |pool: &Option<Arc<CachedPool>>| {
        let guarantees = pool.as_ref().map(|pool| pool.guarantees.clone());
        guarantees.unwrap_or_default()
    };
    let guarantee_raised = !guarantees_of(&delta.old).contains(&guarantees_of(&delta.new));
    let versions = delta.old.as_ref().zip(delta.new.as_ref());
    let weight_changed = versions.is_some_and(|(old, new)| old.weight_milli != new.weight_milli);
    if !terms_changed && !guarantee_raised && !weight_changed {
        return Vec::new();
    }
    let unwanted = offers.iter().filter(|offer| {
        let is_inside = is_within(&offer.pool, &pool.name);
        // If the guarantee was raised, offers to other pools may hold the resources that it
        // needs. If the weight changed, every pool's share is affected.
        offer.phase == OfferState::Open
            && (terms_changed && is_inside || guarantee_raised && !is_inside || weight_changed)
    });
    keys(unwanted)
}

/// Returns the offers that can start no task, because the pool or an ancestor is at its `maxRunning`.
///
/// An offer with an allowed accept stays, because its tasks are already counted. So does one to a Mesos
/// framework: a launch on it waits, but one that crosses the rescission would be lost.
pub(super) fn by_cap(
    cache: &ObjectCache,
    offers: &OfferIndex,
    shares: &Shares,
    pool: &str,
) -> Vec<ObjectKey> {
    let Some((level, _)) = shares.exceeded_cap(pool, 1) else {
        return Vec::new();
    };
    keys(offers.iter().filter(|offer| {
        let framework = cache.frameworks.get(&offer.target.framework);
        matches!(offer.phase, OfferState::Proposed | OfferState::Open)
            && !offer.is_reviewed
            && is_within(&offer.pool, level)
            && !framework.is_some_and(|framework| framework.is_mesos)
    }))
}

/// Returns the settings that an offer depends on. If any changes, the framework's offers are
/// rescinded.
fn offer_settings(
    framework: &CachedFramework,
) -> (Scheduler, &[Toleration], Option<Span>, &OfferRequirements) {
    (
        framework.scheduler,
        &framework.tolerations,
        framework.offer_timeout,
        &framework.demand.requirements,
    )
}

/// Whether to clear the framework's filters: it widened its demand, or a new scheduler connected
/// that has not declined anything yet.
pub(super) fn should_revive(old: Option<&CachedFramework>, new: Option<&CachedFramework>) -> bool {
    let Some((old, new)) = old.zip(new) else {
        return true;
    };
    offer_settings(old) != offer_settings(new)
        || old.stream_id() != new.stream_id()
        || new.demand.is_wider_than(&old.demand)
}

fn keys<'a>(offers: impl Iterator<Item = &'a TrackedOffer>) -> Vec<ObjectKey> {
    offers.map(|offer| offer.key.clone()).collect()
}
