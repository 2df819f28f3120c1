//! Decides which tasks an external framework waits for. The first source that applies is used:
//!
//! | source | tasks |
//! |---|---|
//! | its pending Tasks and Pods | those, which need no placeholders (`pending.rs`) |
//! | `demand.requested` | as many as it has not launched yet |
//! | `demand.tasks`, or its pool's `frameworkDemand` | as many as it does not run |
//! | its Tasks that wait for a parent | none |
//! | the task that it launched last | more of that size |
//! | a guess (`guess.rs`), if it has never launched a task or has revived offers | one |
//!
//! A task does not count while an outstanding offer fits it, or after such an offer was declined.

use std::sync::Arc;

use stoa_manifests::kinds::DemandSource;
use stoa_manifests::resources::Resources;

use super::context::DemandView;
use super::coverage::{OfferCoverage, OfferedSlot};
use super::history::OfferHistory;
use super::wanted::{Wanted, template};
use super::{OwnerDemand, guess, is_guess};
use crate::ledger::self_and_ancestors;
use crate::model::{
    CachedFramework, CachedPool, CachedTask, DeclaredTasks, MesosAckState, offerable_size,
    sum_scalars,
};
use crate::object_cache::QuotaUsage;
use crate::preempt::may_preempt;
use crate::queue::{SchedulingUnit, TaskClass};
use crate::time::UnixMillis;
use crate::tracked_offers::size::is_within_demand;

/// Maximum number of placeholders of one framework, and of the waiting units of one of its classes.
pub(super) const WAITING_MAX: u32 = 64;

/// A framework that states no count is taken to want one more task for this many that it runs.
const RUNNING_PER_WANTED: u32 = 4;

/// The inputs of the decision for one framework.
pub(super) struct Inference<'a> {
    pub(super) view: &'a DemandView<'a>,
    pub(super) framework: &'a CachedFramework,
    history: &'a OfferHistory,
    /// The pools for which it wants offers.
    pub(super) pools: Vec<&'a CachedPool>,
    /// Its offers that are still charged.
    pub(super) coverage: OfferCoverage<'a>,
    /// Whether one of those offers fits a task that it wants.
    is_offered: bool,
    /// The earliest time at which the result changes by itself.
    timer_at: Option<UnixMillis>,
}

/// Returns what the framework waits for. `nominated` are its placeholders for which tasks are
/// being evicted.
pub(super) fn wanted(
    view: &DemandView<'_>,
    framework: &CachedFramework,
    demand: &mut OwnerDemand,
    nominated: &[Arc<CachedTask>],
) -> Wanted {
    let is_served = !framework.meta.deleting && !framework.has_no_scheduler();
    let pools: Vec<&CachedPool> = if is_served {
        framework
            .unsuppressed_pools()
            .filter_map(|pool| view.cache.usable_pool(framework, pool))
            .map(Arc::as_ref)
            .collect()
    } else {
        Vec::new()
    };
    let history = &mut demand.history;
    if let Some((requested, pool)) = framework.demand.requested.as_ref().zip(pools.first())
        && history.has_declined(
            (view.cache, view.ledger),
            &unit_of(&Arc::new(sized_task(framework, pool, &requested.size))),
        )
    {
        history.requested_left = 0;
    }
    if !history.is_stated && !view.queue.pending_classes(&framework.key).is_empty() {
        history.shorten_backoff(view.now);
    }
    let mut inference = Inference {
        view,
        framework,
        history,
        pools,
        coverage: coverage(view, framework),
        is_offered: false,
        timer_at: None,
    };
    let pending = inference.pending(demand.next_class);
    let stated = match pending {
        Some(_) => Some((DemandSource::Pending, Vec::new())),
        // Waiting launches are in the queue themselves.
        None if inference.pools.is_empty()
            || !framework.wants_grants()
            || view.cache.has_waiting_launches(&framework.key) =>
        {
            return Wanted::default();
        }
        None => inference.stated(),
    };
    let is_stated = stated.is_some();
    let frozen = demand.source.zip(nominated.first());
    // A new leader continues with the guess of the previous one.
    let stored = || framework.status.demand.as_ref()?.source;
    let last = if demand.sequence == 0 {
        demand.source.or_else(stored)
    } else {
        demand.source
    };
    let found = stated.or_else(|| inference.inferred(frozen, nominated.len(), last));
    let may_preempt = !inference.is_before(inference.history.backoff_until());
    let Inference {
        timer_at,
        is_offered,
        ..
    } = inference;
    demand.history.is_stated = is_stated;
    let (source, tasks) = found.unzip();
    Wanted {
        may_preempt: may_preempt && source != Some(DemandSource::Agent),
        tasks: tasks.unwrap_or_default(),
        pending,
        source,
        is_offered,
        timer_at,
    }
}

fn coverage<'a>(view: &DemandView<'a>, framework: &CachedFramework) -> OfferCoverage<'a> {
    let offers = view.offers.for_framework(&framework.key);
    let charged = offers.filter(|offer| !offer.charged.is_zero());
    OfferCoverage {
        cache: view.cache,
        ledger: view.ledger,
        slots: charged
            .map(|offer| OfferedSlot::new(offer, &offer.charged))
            .collect(),
        now: view.now,
    }
}

/// Returns a task of the framework of which only the size is known.
fn sized_task(framework: &CachedFramework, pool: &CachedPool, size: &Resources) -> CachedTask {
    CachedTask {
        key: framework
            .key
            .sibling(&format!("framework/{}/0", framework.key.name)),
        framework: framework.key.clone(),
        mesos: framework.is_mesos.then(MesosAckState::default),
        ..template(offerable_size(framework, &pool.name, size))
    }
}

fn unit_of(task: &Arc<CachedTask>) -> SchedulingUnit {
    SchedulingUnit::single(&TaskClass::Shape((0, 0)), task)
}

/// The source of a demand, and its tasks.
type Found = (DemandSource, Vec<Arc<CachedTask>>);

impl Inference<'_> {
    /// Returns the demand that the framework or its pool has stated, if any. It may have no tasks.
    fn stated(&mut self) -> Option<Found> {
        let framework = self.framework;
        let history = self.history;
        let (source, mut tasks) = if history.requested_left > 0
            && let Some(DeclaredTasks { size, count }) = framework.demand.requested.as_ref()
        {
            (
                DemandSource::Requested,
                self.repeat(size, count.map(|_| history.requested_left)),
            )
        } else {
            let of_pool = || {
                self.pools
                    .iter()
                    .find_map(|pool| pool.framework_demand.as_ref())
            };
            let declared = framework.demand.tasks.as_ref().or_else(of_pool);
            let Some(DeclaredTasks { size, count }) = declared else {
                return (history.dependants > 0).then_some((DemandSource::Pending, Vec::new()));
            };
            (
                DemandSource::Declared,
                self.repeat(
                    size,
                    count.map(|count| count.saturating_sub(history.running)),
                ),
            )
        };
        tasks.retain(|task| {
            let unit = unit_of(task);
            !self.is_paused(&unit, true)
                && !self.take_from_offers(&unit)
                && self.may_be_offered(&unit)
        });
        Some((source, tasks))
    }

    /// Returns the demand that the framework's behaviour suggests. `frozen` is the demand for which
    /// tasks are being evicted, which a new guess must not replace.
    fn inferred(
        &mut self,
        frozen: Option<(DemandSource, &Arc<CachedTask>)>,
        nominated: usize,
        last: Option<DemandSource>,
    ) -> Option<Found> {
        let may_guess = self.history.may_guess();
        let mut sources = [
            DemandSource::Launched,
            DemandSource::Share,
            DemandSource::Agent,
        ];
        // Going back to the smaller guess gives up the wait for an agent. Only evictions are worth
        // that.
        let may_evict = self.history.backoff_until() <= self.view.now
            && self
                .pools
                .iter()
                .any(|pool| may_preempt(self.view.cache, &pool.name));
        if last == Some(DemandSource::Agent) && !may_evict {
            sources.swap(1, 2);
        }
        let mut sources = sources
            .into_iter()
            .filter(|source| may_guess || !is_guess(*source));
        sources.find_map(|source| {
            let size = match frozen {
                Some((known, task)) if known == source => task.shape.resources.clone(),
                _ if source == DemandSource::Launched => {
                    self.history.launched_size(self.view.cache)?
                }
                _ => guess::size(
                    self.view,
                    self.framework,
                    &self.pools,
                    &self.offered(),
                    source,
                )?,
            };
            let mut tasks = self.repeat(&size, is_guess(source).then_some(1));
            let task = Arc::clone(tasks.first()?);
            let unit = unit_of(&task);
            if self.is_paused(&unit, false) {
                return None;
            }
            // Its response to the offer will show whether it wants more.
            if self.take_from_offers(&unit) || !self.may_be_offered(&unit) {
                tasks.clear();
            }
            tasks.resize(tasks.len().max(nominated), task);
            Some((source, tasks))
        })
    }

    /// Returns `count` tasks of this size. Without a count, returns as many as fit within a
    /// guarantee, or a number that grows with the running tasks.
    fn repeat(&self, size: &Resources, count: Option<u32>) -> Vec<Arc<CachedTask>> {
        let mut task = sized_task(self.framework, self.pools[0], size);
        if self.history.launches_revocable() {
            Arc::make_mut(&mut task.shape)
                .rules
                .get_or_insert_default()
                .revocable = true;
        }
        let count = count.unwrap_or_else(|| {
            let growth = (self.history.running / RUNNING_PER_WANTED).max(1);
            growth.max(self.count_within_guarantee(&task.shape.resources))
        });
        // Nothing is freed for tasks that a quota would refuse. One stays, to be explained.
        let each = QuotaUsage::of([&task]);
        let allowed = (self.view.cache).count_within_quota(&task.key.namespace, &each);
        let allowed = allowed.and_then(|allowed| u32::try_from(allowed.max(1)).ok());
        let count = count.min(allowed.unwrap_or(u32::MAX)).min(WAITING_MAX);
        std::iter::repeat_n(Arc::new(task), count as usize).collect()
    }

    fn count_within_guarantee(&self, size: &Resources) -> u32 {
        let levels = self
            .pools
            .iter()
            .flat_map(|pool| self_and_ancestors(&pool.name));
        let counts = levels.filter_map(|level| {
            let guarantees = &self.view.cache.pools.get(level)?.guarantees;
            let unused = guarantees.saturating_sub(&self.view.shares.subtree_allocation(level));
            let listed = size
                .scalars()
                .filter(|(name, _)| !guarantees.get(name).is_zero());
            listed
                .filter_map(|(name, each)| unused.get(name).get().checked_div(each.get()))
                .min()
        });
        counts
            .max()
            .map_or(0, |count| u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Whether the framework has not let its last offer expire.
    pub(super) const fn responds(&self) -> bool {
        self.history.expiries == 0
    }

    fn offered(&self) -> Resources {
        sum_scalars(self.coverage.slots.iter().map(|slot| &slot.capacity.left))
    }

    /// Whether `demand.total` allows offers that fit the unit.
    pub(super) fn may_be_offered(&self, unit: &SchedulingUnit) -> bool {
        is_within_demand(self.view.offers, self.framework, &unit.total())
    }

    fn take_from_offers(&mut self, unit: &SchedulingUnit) -> bool {
        let fits = self.coverage.take(unit);
        self.is_offered |= fits;
        fits
    }

    pub(super) fn is_paused(&mut self, unit: &SchedulingUnit, is_stated: bool) -> bool {
        let state = (self.view.cache, self.view.ledger);
        self.is_before(self.history.paused_until(state, unit, is_stated))
    }

    /// Whether that time is yet to come. If so, the demand is updated then.
    pub(super) fn is_before(&mut self, at: UnixMillis) -> bool {
        let is_before = self.view.now < at;
        if is_before {
            self.timer_at = Some(self.timer_at.map_or(at, |known| known.min(at)));
        }
        is_before
    }
}
