//! Checks the tasks that an external framework wants to launch, before the server commits them. It
//! uses the built-in placement check: the agent is fixed, and the offers count as free (decision
//! 071).
//!
//! - An *accept* launches tasks on some offers of one agent. A request may contain several.
//! - An *assumed* task has passed, and counts as placed although the watch has not shown it yet.
//! - A *waiting launch* must pass too, except for `maxRunning`. It is not assumed.
//! - The *held part* of an offer is capacity that other work needs later. It is lent as backfill.
//! - The *terms* of a run are its price, its time limits, and when its backfill must end.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::kinds::{GroupPlacement, RunTerms};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{Ranges, ResourceShortfall, Resources};

use super::Allocator;
use super::accounts::Accounts;
use super::offers::{AssumedLaunch, OfferTracker};
use super::pending_bindings::PendingBindings;
use crate::ledger::AgentAccount;
use crate::model::{CachedAgent, CachedPool, CachedTask, ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::{ObjectCache, meets_price};
use crate::placement::{
    ColocatedRequest, HoldBypass, OfferedCapacity, PlacementObstacle, PlacementRequest, check_fit,
};
use crate::preempt::nomination_hold;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::soft_holds::StarvationHolds;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, TrackedOffer};

/// The maximum number of passes over a request's tasks. A task that fails an affinity is retried in
/// the next pass, so without a limit a long chain of affinities could stall the allocator.
const PASSES_MAX: usize = 16;

/// The maximum number of waiting launches in a namespace. No quota counts them, and the first offers of
/// a large cluster may be filled with thousands.
const WAITING_LAUNCHES_MAX: usize = 10_000;

/// One accept during its check.
#[derive(Debug)]
pub(crate) struct CheckedLaunch {
    pub agent: Arc<CachedAgent>,
    pub pool: Arc<CachedPool>,
    pub capacity: OfferedCapacity,
    /// When other work needs the held part of the offers.
    needed_at: Option<UnixMillis>,
    /// The priority of the task for which the offers were freed, until such a task is allowed.
    freed_for_priority: Option<i32>,
    /// What its waiting launches request, if any has passed.
    waiting: Option<Resources>,
    /// Each task, and the ports that it would be charged.
    pub tasks: Vec<(Arc<CachedTask>, Ranges)>,
    /// What reservations would provide, by the index of the task.
    pub claimed: BTreeMap<usize, ReservedParts>,
}

/// Why a task of an accept is refused.
#[derive(Debug)]
pub(crate) enum LaunchObstacle {
    /// It has already left `Pending`, or another accept or a binding is launching it.
    NotPending,
    /// It needs more than the tasks before it have left of the offers.
    Shortfall(Vec<ResourceShortfall>),
    Placement(PlacementObstacle),
    /// It would wait, and its namespace has this many waiting launches.
    TooManyWaiting(usize),
    /// The entry `pods` of this ResourceQuota has no place for it.
    TooManyBound(ObjectName),
}

/// The index of an accept, and of a task in it.
type LaunchIndex = (usize, usize);

/// Whether the offer may be rescinded when a task of another accept needs one of its ports.
///
/// Most unused ports are in some offer, so treating them as taken would refuse many tasks. An offer
/// keeps its ports if they are reserved, if an accept of it has passed this check (`is_reviewed`),
/// or if tasks were preempted or capacity was held for it (`was_freed`).
fn yields_ports(offer: &TrackedOffer) -> bool {
    let is_reserved = offer.target.source.is_some()
        || offer.reserved.values().any(|part| !part.ports().is_empty());
    offer.may_be_accepted() && !offer.is_reviewed && !offer.was_freed && !is_reserved
}

impl CheckedLaunch {
    /// Starts the check of an accept of these offers, which leave `resources` for its tasks.
    ///
    /// # Errors
    /// The index of an offer that has ended, or is being rescinded.
    pub(crate) fn start(
        index: &OfferIndex,
        cache: &ObjectCache,
        keys: Vec<ObjectKey>,
        resources: Resources,
    ) -> Result<Self, usize> {
        let offers = keys.iter().enumerate().map(|(at, key)| {
            let offer = index.get(key);
            offer
                .filter(|offer| offer.may_be_accepted() && !offer.is_withdrawn())
                .ok_or(at)
        });
        let offers: Vec<&TrackedOffer> = offers.collect::<Result<_, _>>()?;
        let place = offers.first().and_then(|offer| {
            cache
                .agents
                .get(&offer.target.agent)
                .zip(cache.pools.get(&offer.pool))
        });
        let (agent, pool) = place.ok_or(0_usize)?;

        let held = offers.iter().filter_map(|offer| offer.held.as_deref());
        // An offer is kept for a preempting task only while some pending task still counts on it.
        let awaited = offers.iter().filter(|offer| !offer.fitting.is_empty());
        let others = index
            .on_agent(&agent.name)
            .filter(|offer| yields_ports(offer) && !keys.contains(&offer.key));
        let other_ports = others.fold(Ranges::default(), |all, offer| {
            all.union(offer.charged.ports())
        });
        let mut launch = Self {
            agent: Arc::clone(agent),
            pool: Arc::clone(pool),
            needed_at: held.clone().map(|(_, at)| *at).min(),
            freed_for_priority: awaited.filter_map(|offer| offer.freed_for_priority).min(),
            capacity: OfferedCapacity {
                offers: keys,
                left: resources,
                other_ports,
                held: held.fold(Resources::default(), |sum, (part, _)| {
                    sum.saturating_add(part)
                }),
                ..OfferedCapacity::default()
            },
            waiting: None,
            tasks: Vec::new(),
            claimed: BTreeMap::new(),
        };
        for offer in offers {
            launch.capacity.add_reserved(offer.reserved_parts());
        }
        Ok(launch)
    }

    /// Returns the other offers whose ports the tasks of an allowed accept take.
    pub(crate) fn offers_losing_ports(&self, offers: &OfferIndex) -> Vec<ObjectKey> {
        let outdated = offers.on_agent(&self.agent.name).filter(|offer| {
            let mut taken = self.tasks.iter().map(|(_, ports)| ports);
            taken.any(|ports| !ports.intersection(offer.charged.ports()).is_empty())
                && yields_ports(offer)
        });
        outdated.map(|offer| offer.key.clone()).collect()
    }

    /// Whether one of its tasks has at least this priority.
    fn has_task_of_priority(&self, priority: i32) -> bool {
        self.tasks.iter().any(|(task, _)| task.priority >= priority)
    }

    /// Adds the missing amounts to a lack of resources.
    pub(crate) fn obstacle(
        &self,
        account: &AgentAccount,
        request: &PlacementRequest<'_>,
        found: PlacementObstacle,
    ) -> LaunchObstacle {
        if matches!(
            found,
            PlacementObstacle::Insufficient | PlacementObstacle::TooLarge
        ) {
            LaunchObstacle::Shortfall(request.shortfalls(&self.capacity.usable(account)))
        } else {
            LaunchObstacle::Placement(found)
        }
    }
}

/// Checks the tasks of one request. Each task that passes is assumed, so that the later ones see it.
pub(crate) struct LaunchChecker<'a> {
    cache: &'a ObjectCache,
    queue: &'a SchedulingQueue,
    accounts: &'a mut Accounts,
    offers: &'a mut OfferTracker,
    pending_bindings: &'a PendingBindings,
    starvation: &'a StarvationHolds,
    /// How many waiting launches of the request have passed.
    waiting_count: usize,
    now: UnixMillis,
}

impl<'a> LaunchChecker<'a> {
    pub(crate) const fn new(
        allocator: &'a mut Allocator,
        cache: &'a ObjectCache,
        queue: &'a SchedulingQueue,
    ) -> Self {
        Self {
            cache,
            queue,
            accounts: &mut allocator.accounts,
            offers: &mut allocator.offers,
            pending_bindings: &allocator.pending_bindings,
            starvation: allocator.holds.starvation(),
            waiting_count: 0,
            now: allocator.now,
        }
    }

    /// Returns the terms of the runs that have a price or use held capacity, by uid. Unless this is a dry
    /// run, the tasks are then assumed.
    ///
    /// # Errors
    /// The refused tasks. They use up no capacity during the check, so they cause no shortfall for
    /// the tasks after them.
    pub(crate) fn check_launches(
        &mut self,
        launches: &mut [CheckedLaunch],
        dry_run: bool,
    ) -> Result<BTreeMap<String, RunTerms>, BTreeMap<LaunchIndex, LaunchObstacle>> {
        let offers = launches.iter().flat_map(|launch| &launch.capacity.offers);
        let offers: Vec<ObjectKey> = offers.cloned().collect();
        // Only one accept of an offer can commit, so earlier ones are not in the way of this one.
        let earlier = Vec::from_iter(
            offers
                .iter()
                .flat_map(|key| self.offers.take_launches(self.accounts, key)),
        );
        let mut terms = BTreeMap::new();
        let refused = self.assume_all(launches, &mut terms);

        // A request commits as a whole. After a refusal or a dry run, none of its tasks stays
        // assumed.
        for launch in &*launches {
            for key in &launch.capacity.offers {
                if refused.is_empty() && !dry_run {
                    self.offers
                        .await_commit(key, launch.waiting.clone(), self.now);
                } else {
                    self.offers.take_launches(self.accounts, key);
                }
            }
        }

        // An earlier accept may still be the one that commits, so its tasks count again.
        for launch in earlier {
            if !self.offers.is_assumed(&launch.task) {
                self.offers.assume_launch(self.accounts, launch);
            }
        }

        if refused.is_empty() {
            Ok(terms)
        } else {
            Err(refused)
        }
    }

    /// Checks every task, and assumes those that pass. Returns the others.
    fn assume_all(
        &mut self,
        launches: &mut [CheckedLaunch],
        terms: &mut BTreeMap<String, RunTerms>,
    ) -> BTreeMap<LaunchIndex, LaunchObstacle> {
        let all = launches.iter().enumerate();
        let mut left = Vec::from_iter(all.flat_map(|(accept, launch)| {
            (0..launch.tasks.len()).map(move |position| (accept, position))
        }));
        // Executors go first, because their tasks need them. Next come the tasks for which others
        // were preempted. The rest alternate between the accepts, and so between their agents:
        // filling one agent first would violate a spread constraint that the whole request meets.
        left.sort_by_key(|&(accept, position)| {
            let (task, _) = &launches[accept].tasks[position];
            let is_awaited = launches[accept]
                .freed_for_priority
                .is_some_and(|priority| priority <= task.priority);
            (!task.is_executor(), !is_awaited, position)
        });
        let mut refused = BTreeMap::new();

        // An affinity or a spread may hold once later tasks are placed.
        for _ in 0..PASSES_MAX {
            let before = left.len();
            left.retain(
                |&(accept, position)| match self.check_task(&launches[accept], position) {
                    Ok(()) => {
                        terms.extend(self.assume_checked(&mut launches[accept], position));
                        refused.remove(&(accept, position));
                        false
                    }
                    Err(obstacle) => {
                        let may_pass = matches!(
                            obstacle,
                            LaunchObstacle::Placement(PlacementObstacle::InterTaskAffinity(_))
                        );
                        refused.insert((accept, position), obstacle);
                        may_pass
                    }
                },
            );
            if left.len() == before {
                break;
            }
        }
        refused
    }

    /// Checks one task of an accept against what the tasks before it have left.
    fn check_task(&self, launch: &CheckedLaunch, position: usize) -> Result<(), LaunchObstacle> {
        let (task, ports) = &launch.tasks[position];
        let cache = self.cache;
        let known = cache
            .tasks
            .get(&task.key)
            .filter(|cached| cached.meta.uid == task.meta.uid);
        let is_launched = known.is_some_and(|cached| {
            cached.state != TaskState::Pending || cached.attempt > task.attempt
        }) || self.offers.is_assumed(task)
            || self.pending_bindings.get(&task.key).is_some();
        if is_launched {
            return Err(LaunchObstacle::NotPending);
        }

        let member = ColocatedRequest::new(vec![task], None).ok_or(LaunchObstacle::NotPending)?;
        let bypass = self.launch_bypass(launch, task);
        let mut request = member.placement(cache, &launch.pool, &bypass);
        let with_claims = launch
            .claimed
            .get(&position)
            .map(|claimed| OfferedCapacity {
                claimed: claimed.clone(),
                ..launch.capacity.clone()
            });
        request.offered = Some(with_claims.as_ref().unwrap_or(&launch.capacity));

        // An agent that is borrowed from another cluster restricts gangs, because their members may
        // not reach each other. A group that stays on one agent has no such problem, so exempt it.
        let may_span_agents = cache
            .group_of(task)
            .is_none_or(|group| group.placement != GroupPlacement::SameAgent);
        request.is_in_gang &= may_span_agents;

        let account = self.accounts.ledger.account(&launch.agent.name);
        let pool = &launch.pool;
        if let Err(obstacle) = check_fit(cache, &launch.agent, account, &request, self.now) {
            return Err(launch.obstacle(account, &request, obstacle));
        }

        // Offered ports may have gone to another accept. `check_fit` looks only at the fixed ones.
        let refuse = |obstacle| Err(LaunchObstacle::Placement(obstacle));
        let taken = account.ports_of_tasks(&ports.difference(&task.shape.ports.fixed));
        if !taken.is_empty() {
            return refuse(PlacementObstacle::PortTaken(taken));
        }
        if let Some(framework) = request.framework
            && !meets_price(framework, pool, task)
        {
            return refuse(PlacementObstacle::BidTooLow(pool.name.clone()));
        }

        // Tasks were evicted for one of a higher priority, which must launch first. Otherwise a victim
        // could return, and be evicted again. Executors are checked before that task, which may need
        // one. They pass if it is in the accept, because the request fails unless it passes too.
        if let Some(priority) = launch.freed_for_priority
            && task.priority < priority
            && !(task.is_executor() && launch.has_task_of_priority(priority))
        {
            return refuse(PlacementObstacle::Reserved(
                nomination_hold("offer"),
                "".into(),
            ));
        }

        if task.waiting_launch.is_some() {
            let count = cache.waiting_launch_count(&task.key.namespace) + self.waiting_count;
            if count >= WAITING_LAUNCHES_MAX {
                return Err(LaunchObstacle::TooManyWaiting(WAITING_LAUNCHES_MAX));
            }
            return Ok(());
        }

        // Executors do not count against `maxRunning`.
        if !task.is_executor()
            && let Some((_, cap)) = self.accounts.shares.exceeded_cap(&pool.name, 1)
        {
            return refuse(PlacementObstacle::MaxRunning(cap));
        }
        self.check_bound_tasks(task)
    }

    fn check_bound_tasks(&self, task: &Arc<CachedTask>) -> Result<(), LaunchObstacle> {
        let bindings = self.pending_bindings.tasks(self.cache);
        let ahead = bindings.chain(self.offers.assumed_tasks());
        let unit = std::slice::from_ref(task);
        match self.cache.exceeded_bound_tasks(unit, ahead) {
            // A framework does not know its users' shares, and would only be offered the same again.
            Some(limit) if limit.user_share.is_none() => Err(LaunchObstacle::TooManyBound(
                limit.exceeded.quota.key.name.clone(),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the holds that the task may ignore when it uses the held part of its offers. Those
    /// for guarantees and daemons never apply. The others apply as they do to a built-in task.
    fn launch_bypass(&self, launch: &CheckedLaunch, task: &Arc<CachedTask>) -> HoldBypass {
        if launch.needed_at.is_none() {
            return HoldBypass::default();
        }
        // The class ranks the task against starved work of its own framework. A task that is not
        // queued has none, so it gets a dummy.
        let class = match self.queue.position(&task.key) {
            Some(QueuePosition::Queued { class, .. }) => class,
            Some(QueuePosition::Parked(_)) | None => &TaskClass::Shape((0, 0)),
        };
        let unit = SchedulingUnit::single(class, task);
        HoldBypass {
            guarantees: true,
            daemons: true,
            ..self.starvation.bypass(
                (self.cache, &self.accounts.shares, self.queue),
                &launch.pool,
                &unit,
                self.now,
            )
        }
    }

    /// Assumes a task that has passed, and takes its resources off the accept.
    ///
    /// Returns the task's uid and terms if it is backfill, or if its pool has a budget and so gives
    /// it a price.
    fn assume_checked(
        &mut self,
        launch: &mut CheckedLaunch,
        position: usize,
    ) -> Option<(String, RunTerms)> {
        let (task, numbers) = &launch.tasks[position];
        let capacity = &mut launch.capacity;

        // A task that uses held capacity is backfill. Its terms say when that capacity is needed.
        let uses_held =
            launch.needed_at.is_some() && !capacity.held_part(&task.shape.resources).is_zero();
        let needed_at = if uses_held { launch.needed_at } else { None };

        let mut ports = Resources::default();
        ports.set_ports(numbers.clone());
        capacity.left = capacity
            .left
            .saturating_sub(&task.shape.resources)
            .saturating_sub(&ports);
        if let Some(claimed) = launch.claimed.get(&position) {
            capacity.take_reserved(claimed);
        }
        if task.waiting_launch.is_some() {
            let before = launch.waiting.take().unwrap_or_default();
            launch.waiting = Some(before.saturating_add(&task.shape.resources));
            self.waiting_count += 1;
            return None;
        }
        // Once a task of the awaited priority has passed, any task may use the rest.
        launch.freed_for_priority = launch
            .freed_for_priority
            .filter(|priority| task.priority < *priority);
        self.offers.assume_launch(
            self.accounts,
            AssumedLaunch {
                task: Arc::clone(task),
                offer: capacity.offers.first()?.clone(),
                agent: launch.agent.name.clone(),
                pool: launch.pool.name.clone(),
                ports,
            },
        );

        let has_terms = needed_at.is_some() || launch.pool.budget.is_some();
        has_terms.then(|| {
            (
                task.meta.uid.clone(),
                self.cache.run_terms(&launch.pool, task, needed_at),
            )
        })
    }
}
