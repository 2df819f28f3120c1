//! Admits the new requests of a running Pod once its agent and its pool have capacity. The agent
//! applies a resize only after the run's charged resources equal the requests.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::WriteOutcome;
use crate::ledger::{ChargeOwner, ResourceSource, split_by_source};
use crate::model::{CachedTask, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// The delay before a write that failed is tried again.
const RETRY_DELAY: Span = Span::from_ms(200);

/// The delay before offers are rescinded for the same task again. What they held may turn out to be
/// guaranteed to their pool.
const RESCIND_BACKOFF: Span = Span::from_secs(10);

/// Reconciles the tasks of Pods whose requests differ from what they are charged.
#[derive(Debug, Default)]
pub(super) struct ResizeReconciler {
    /// The tasks, each with the time from which offers may be rescinded for it.
    resizing: BTreeMap<ObjectKey, UnixMillis>,
    in_flight: BTreeMap<ObjectKey, AssumedResize>,
}

/// Growth that is charged to the agent until the cache shows whether its write succeeded.
#[derive(Debug)]
struct AssumedResize {
    agent: ObjectName,
    owner: ChargeOwner,
    source: ResourceSource,
    growth: Resources,
    /// The version of the task that the write is conditional on.
    version: u64,
    /// The offers that are being rescinded for it. If there are any, the write has not been sent,
    /// and the resize is decided again once none of them can be accepted.
    offers: Vec<ObjectKey>,
    retry: Option<UnixMillis>,
}

fn is_resizing(task: &CachedTask) -> bool {
    task.pod.is_some()
        && task.is_active()
        && task.new_volume_disk.is_zero()
        && task.charged_resources().without_ports() != wanted_charge(task)
}

/// Returns the task's requests, with the kind of CPUs that its run has.
fn wanted_charge(task: &CachedTask) -> Resources {
    if task.charged_resources().has_revocable() {
        task.shape.resources.clone().into_revocable()
    } else {
        task.shape.resources.clone()
    }
}

impl Reconciler for ResizeReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Task(delta) = change
            && let Some(task) = delta.new.as_ref().filter(|task| is_resizing(task))
        {
            self.resizing.entry(task.key.clone()).or_default();
        }
    }

    fn reconcile(&mut self, mut cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        let mut result = ReconcileResult::default();
        // Any newer version of the task either has the write, or makes it fail.
        self.in_flight.retain(|key, assumed| {
            let task = cache.tasks.get(key);
            let mut offers = assumed
                .offers
                .iter()
                .filter_map(|key| cluster.offers.get(key));
            let is_open = task.is_some_and(|task| task.meta.version == assumed.version)
                && (assumed.offers.is_empty() || offers.any(TrackedOffer::may_be_accepted));
            if !is_open {
                cluster.ledger.release(
                    &assumed.agent,
                    &assumed.owner,
                    &assumed.source,
                    &assumed.growth,
                );
            }
            is_open
        });
        self.resizing
            .retain(|key, _| cache.tasks.get(key).is_some_and(|task| is_resizing(task)));
        for (key, rescind_at) in &mut self.resizing {
            let Some(task) = cache.tasks.get(key) else {
                continue;
            };
            let is_due = match self.in_flight.get_mut(&task.key) {
                Some(assumed) => assumed.retry.take_if(|at| *at <= now).is_some(),
                None => assume(&mut cluster, task, *rescind_at <= now).is_some_and(|assumed| {
                    let is_due = assumed.offers.is_empty();
                    if !is_due {
                        result.rescinded.extend_from_slice(&assumed.offers);
                        *rescind_at = now + RESCIND_BACKOFF;
                    }
                    self.in_flight.insert(task.key.clone(), assumed);
                    is_due
                }),
            };
            result.writes.extend(is_due.then(|| charge_write(task)));
        }
        result.wake_at = self
            .in_flight
            .values()
            .filter_map(|assumed| assumed.retry)
            .min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        if outcome.is_err()
            && let Some(assumed) = self.in_flight.get_mut(&about.key)
        {
            assumed.retry = Some(now + RETRY_DELAY);
        }
    }
}

/// Charges the task's growth to its agent, if the agent and the pool have capacity for it.
fn assume(
    cluster: &mut ReconcileContext<'_>,
    task: &CachedTask,
    may_rescind: bool,
) -> Option<AssumedResize> {
    let agent = task.agent.clone()?;
    let source = task.reservation.clone();
    let growth = wanted_charge(task).saturating_sub(task.charged_resources());
    let pool = cluster.cache.charged_pool(task)?;
    let (offers, offered) = blocking_offers(cluster, &agent, &source, &growth, may_rescind)?;
    let free = cluster.ledger.free().saturating_add(&offered);
    let account = cluster.ledger.account(&agent);
    // A reservation was confirmed beside the task's present size, unless it can evict the task.
    let leaves_at = task
        .deadline()
        .map(|deadline| deadline.saturating_add(task.stop_duration()));
    let unbooked = account
        .free(&None)
        .saturating_add(&offered)
        .saturating_sub(&account.booked(leaves_at));
    let fits = (source.is_some() || task.is_backfill() || unbooked.contains(&growth))
        && cluster.shares.within_limits(pool, &growth).is_ok()
        && cluster
            .shares
            .withheld_excess(pool, &free, &growth)
            .is_zero();
    if !fits && !growth.is_zero() {
        return None;
    }
    let owner = ChargeOwner::Task(task.meta.uid.clone());
    cluster.ledger.charge(&agent, &owner, &source, &growth);
    Some(AssumedResize {
        agent,
        owner,
        source,
        growth,
        version: task.meta.version,
        offers,
        retry: None,
    })
}

/// Returns the offers to rescind so that `growth` fits on the agent, and what they hold of the
/// source. An offer is left alone if tasks were preempted or capacity was held for it.
fn blocking_offers(
    cluster: &ReconcileContext<'_>,
    agent: &ObjectName,
    source: &ResourceSource,
    growth: &Resources,
    may_rescind: bool,
) -> Option<(Vec<ObjectKey>, Resources)> {
    let mut lacking = growth.saturating_sub(&cluster.ledger.get(agent)?.free(source));
    let mut keys = Vec::new();
    let mut offered = Resources::default();
    let offers = cluster.offers.on_agent(agent);
    let offers = offers.filter(|offer| offer.must_rescind || may_rescind && !offer.was_freed);
    for offer in offers.filter(|offer| offer.may_be_accepted()) {
        let sources = (&offer.charged_reserved, &offer.target.source);
        split_by_source(&offer.charged, sources, |from, part| {
            if from == source && !Resources::min(part, &lacking).is_zero() {
                lacking = lacking.saturating_sub(part);
                offered = offered.saturating_add(part);
                keys.push(offer.key.clone());
            }
        });
    }
    lacking.is_zero().then_some((keys, offered))
}

/// Sets the run's charged resources to the requests. The patch leaves its ports alone.
fn charge_write(task: &CachedTask) -> ReconcileWrite {
    let mut resources = json!(task.shape.resources.to_list());
    for (name, _) in task.charged_resources().clone().into_regular().scalars() {
        if resources.get(name).is_none() {
            resources[name] = Value::Null;
        }
    }
    ReconcileWrite::status_if_unchanged(task, &json!({"process": {"resources": resources}}))
}
