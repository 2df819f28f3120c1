//! `QueueListingBuilder`: orders waiting work as it is read, and keeps only what can be listed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use stoa_health::UnmetDependency;
use stoa_manifests::duration::Span;

use stoa_manifests::kinds::{
    API_VERSION, Framework, Reservation, ResourcePool, Scheduler, Task, TaskGroup,
};
use stoa_manifests::resources::Resources;

use super::items::{scalars, still_expected};
use super::{CompetingQueue, CompetingQueues, QueueItem, QueueListing, QueueQuery, ServingOrderFn};
use crate::explain::queue::{ExplainedQueueOrder, QueueSortKey};
use crate::explain::{first_names, pool};

/// The number of items unless the caller sets one: a few screens.
const LIMIT_DEFAULT: usize = 200;

/// About 2 MB of JSON.
const LIMIT_MAX: usize = 5_000;

/// A namespace, and a name in it.
type NamespacedName = (String, String);

/// What the order depends on, as far as the caller may read it.
#[derive(Debug, Default)]
pub(crate) struct QueueContext {
    pub(crate) frameworks: BTreeMap<NamespacedName, Framework>,
    /// False if some frameworks could not be listed, so that an unknown one may exist.
    pub(crate) has_all_frameworks: bool,
    pub(crate) pools: BTreeMap<String, ResourcePool>,
    pub(crate) total: Resources,
}

/// The first items of one framework, or the item of one reservation.
#[derive(Debug, Default)]
struct ListedQueue {
    pool: String,
    used: Resources,
    /// By sort key and name.
    items: BTreeMap<(QueueSortKey, String), QueueItem>,
}

/// The order of one framework's tasks.
#[derive(Debug)]
struct ListedOrder {
    order: ExplainedQueueOrder,
    /// The priority, bid and expected duration of the first task that was read.
    first: (i32, Option<f64>, Option<Span>),
    /// Whether another task differs in one of them, so that the policy matters.
    is_mixed: bool,
}

/// Collects the items of a [`QueueListing`].
#[derive(Debug, Default)]
pub(crate) struct QueueListingBuilder {
    now: Timestamp,
    limit: usize,
    pool: Option<String>,
    context: QueueContext,
    orders: BTreeMap<NamespacedName, ListedOrder>,
    /// By framework. A reservation's name has a prefix that no framework can have.
    queues: BTreeMap<NamespacedName, ListedQueue>,
    /// By `KIND/NAME`, until all members are read.
    gangs: BTreeMap<NamespacedName, (Option<QueueSortKey>, QueueItem)>,
    /// The items that do not compete for capacity, oldest first.
    others: BTreeMap<(Option<Time>, NamespacedName, String), QueueItem>,
    /// The items for which capacity is held, listed or not.
    held: Vec<QueueItem>,
    count: usize,
}

impl QueueListingBuilder {
    pub(crate) fn new(query: &QueueQuery, context: QueueContext, now: Timestamp) -> Self {
        let demands: Vec<_> = context
            .frameworks
            .values()
            .filter_map(QueueItem::of_demand)
            .collect();
        let mut builder = Self {
            now,
            limit: match query.limit {
                0 => LIMIT_DEFAULT,
                limit => limit.min(LIMIT_MAX),
            },
            pool: query.pool.clone(),
            context,
            ..Self::default()
        };
        for item in demands {
            builder.add(Some(builder.key_by_age(&item)), item);
        }
        builder
    }

    /// Adds a pending task.
    pub(crate) fn add_task(&mut self, task: &Task) {
        if task.spec.killed || task.metadata.deletion_timestamp.is_some() {
            return;
        }
        let mut item = QueueItem::of_task(task);
        let key = self.sort_key(task, &mut item);
        let is_gang_member = !item.first_task.is_empty();
        if !is_gang_member {
            return self.add(key, item);
        }
        let label = format!("{}/{}", item.kind, item.name);
        match self.gangs.entry((item.namespace.clone(), label)) {
            Entry::Vacant(place) => _ = place.insert((key, item)),
            Entry::Occupied(mut known) => {
                let (first, gang) = known.get_mut();
                *first = first.iter().copied().chain(key).min();
                gang.add_member(item);
            }
        }
    }

    /// Returns the task's key in its framework's queue. If it is in none, sets the cause instead.
    fn sort_key(&mut self, task: &Task, item: &mut QueueItem) -> Option<QueueSortKey> {
        let key = (item.namespace.clone(), item.framework.clone());
        let context = &self.context;
        let framework = context.frameworks.get(&key);
        let status = task.status.as_ref();
        if let Some(unmet) = UnmetDependency::of_task(task).first() {
            item.wait_for(unmet);
            return None;
        }
        if task.spec.pod.as_ref().is_some_and(|pod| pod.gated) {
            let message = status.and_then(|status| status.message.as_deref());
            item.set_cause("Gated", message.unwrap_or_default());
            return None;
        }

        let refusal = status.and_then(|status| status.waiting.as_ref()?.refusals.first());
        if refusal.is_none()
            && framework.is_some_and(|framework| framework.spec.scheduler == Scheduler::External)
        {
            item.cause = "External".to_owned();
        }

        // A task does not compete before its time, or without a framework, so it gets no position.
        // But a framework that the caller may not list can still exist.
        let not_before = status.and_then(|status| status.not_before.as_ref());
        let is_delayed = not_before.is_some_and(|at| at.0 > self.now);
        let lacks_framework = framework.is_none() && context.has_all_frameworks;
        if is_delayed || lacks_framework {
            item.expected_start = None;
            return None;
        }

        let spec = &task.spec;
        let inputs = (spec.priority, spec.bid, spec.expected_duration);
        let listed = self.orders.entry(key).or_insert_with(|| ListedOrder {
            order: context.order_of(framework, self.now),
            first: inputs,
            is_mixed: false,
        });
        listed.is_mixed |= listed.first != inputs;
        item.bid = Some(listed.order.counted_bid(task));
        Some(listed.order.sort_key(task))
    }

    /// An item of unknown age counts as new.
    fn key_by_age(&self, item: &QueueItem) -> QueueSortKey {
        let since = item.since.as_ref().map_or(self.now, |at| at.0);
        (0, 0, since.as_microsecond())
    }

    pub(crate) fn add_group(&mut self, group: &TaskGroup) {
        if let Some(item) = QueueItem::of_dependant_group(group) {
            // A group that is to run again has pending tasks, but they are in no queue.
            let label = format!("{}/{}", item.kind, item.name);
            self.gangs.remove(&(item.namespace.clone(), label));
            self.add(None, item);
        }
    }

    pub(crate) fn add_job(&mut self, job: Job) {
        if let Some(item) = QueueItem::of_dependant_job(job) {
            self.add(None, item);
        }
    }

    pub(crate) fn add_reservation(&mut self, reservation: &Reservation) {
        let Some(mut item) = QueueItem::of_reservation(reservation) else {
            return;
        };
        item.pool.clone_from(&reservation.spec.pool);
        let status = reservation.status.as_ref();
        // A reservation that has yet to start needs no capacity now, so it gets no position.
        let competes = status.is_some_and(|status| status.waiting.is_some() && !status.is_ahead());
        self.add(competes.then(|| self.key_by_age(&item)), item);
    }

    /// Adds an item to its queue. Without a `key`, the item does not compete for capacity, and is
    /// listed after those that do.
    fn add(&mut self, key: Option<QueueSortKey>, mut item: QueueItem) {
        let mut owner = (item.namespace.clone(), item.framework.clone());
        let framework = self.context.frameworks.get(&owner);
        if let Some(framework) = framework {
            item.pool.clone_from(&framework.spec.pool);
        }
        let start = item
            .expected_start
            .and_then(|at| still_expected(at.0, self.now));
        item.expected_start = start.map(Time);

        if !item.held_agents.is_empty() {
            self.held.push(item.clone());
        }

        // A query for one pool keeps the items that may run in that pool or in a descendant.
        let other_pools = framework.iter().flat_map(|framework| &framework.spec.pools);
        let pools = other_pools.chain([&item.pool]);
        let mut levels = pools.flat_map(|name| pool::with_ancestors(name));
        let wanted = self.pool.as_deref();
        if wanted.is_some_and(move |wanted| levels.all(|level| level != wanted)) {
            return;
        }
        self.count += 1;

        let Some(key) = key else {
            let name = (item.namespace.clone(), item.name.clone());
            let key = (item.since.clone(), name, item.kind.clone());
            return insert_bounded(&mut self.others, key, item, self.limit);
        };

        // A reservation has no framework, so it competes as a queue of its own.
        if item.framework.is_empty() {
            owner.1 = format!("{}/{}", item.kind, item.name);
        }
        let status = framework.and_then(|framework| framework.status.as_ref());
        let queue = self.queues.entry(owner).or_insert_with(|| ListedQueue {
            pool: item.pool.clone(),
            used: status
                .map(|status| scalars(&status.used))
                .unwrap_or_default(),
            items: BTreeMap::new(),
        });
        insert_bounded(&mut queue.items, (key, item.name.clone()), item, self.limit);
    }

    /// Returns the listing, and all items for which capacity is held.
    pub(crate) fn finish(mut self, order: ServingOrderFn<'_>) -> (QueueListing, Vec<QueueItem>) {
        for (key, gang) in std::mem::take(&mut self.gangs).into_values() {
            self.add(key, gang);
        }
        let notes = self.assumptions();
        let competing = CompetingQueues {
            pools: self.context.pools.into_values().map(pinned).collect(),
            total: self.context.total,
            queues: self.queues.values().map(ListedQueue::competing).collect(),
        };
        let mut queues: Vec<ListedQueue> = self.queues.into_values().collect();
        let turns = order(competing, self.limit).into_iter();
        let served = turns.filter_map(|index| queues.get_mut(index)?.items.pop_first());
        let mut items: Vec<QueueItem> = served.map(|(_, item)| item).collect();
        for (position, item) in (1..).zip(&mut items) {
            item.position = Some(position);
        }
        items.extend(self.others.into_values());
        items.truncate(self.limit);

        let listing = QueueListing {
            api_version: API_VERSION.to_owned(),
            time: Time(self.now),
            omitted: self.count - items.len(),
            items,
            notes,
            timeline: None,
        };
        (listing, self.held)
    }

    /// Says where the order rests on what the caller may not read.
    fn assumptions(&self) -> Vec<String> {
        let context = &self.context;
        let assumed: Vec<_> = self
            .orders
            .iter()
            .filter(|(key, listed)| {
                let framework = context.frameworks.get(*key);
                let is_known = framework.is_some_and(|framework| {
                    framework.spec.policy.is_some()
                        || context.pools.contains_key(&framework.spec.pool)
                });
                listed.is_mixed && !is_known && self.queues.contains_key(*key)
            })
            .map(|((_, name), _)| name.clone())
            .collect();
        let mut notes = Vec::new();
        if !assumed.is_empty() {
            notes.push(format!(
                "cannot read the policy of the pool of framework {}; its tasks are listed oldest first",
                first_names(&assumed)
            ));
        }
        if self.queues.len() > 1 && context.total.is_zero() {
            notes.push("the cluster's capacity is not known, so the order ignores shares".into());
        }
        let pools = BTreeSet::from_iter(self.queues.values().map(|queue| &queue.pool));
        if pools.len() > 1 && pools.iter().any(|name| !context.pools.contains_key(*name)) {
            notes.push("cannot read all pools, so the order assumes equal weights".into());
        }
        notes
    }
}

impl QueueContext {
    fn order_of(&self, framework: Option<&Framework>, now: Timestamp) -> ExplainedQueueOrder {
        let Some(framework) = framework else {
            return ExplainedQueueOrder::default();
        };
        let unknown = ResourcePool::new("", Default::default());
        let pool = self.pools.get(&framework.spec.pool).unwrap_or(&unknown);
        let limit = pool::bid_limit(pool, &framework.namespace().unwrap_or_default(), now);
        ExplainedQueueOrder::new(framework, pool, self.total.clone()).with_bid_limit(limit)
    }
}

impl ListedQueue {
    fn competing(&self) -> CompetingQueue {
        let items = self.items.iter();
        let requests = items.map(|((key, _), item)| (scalars(&item.request), key.2, item.bid));
        CompetingQueue {
            pool: self.pool.clone(),
            used: self.used.clone(),
            requests: requests.collect(),
        }
    }
}

/// With a `weightRange`, a pool's weight follows its past usage. The listing computes the order
/// without that history, so this sets a constant weight: the current one from the status.
fn pinned(mut pool: ResourcePool) -> ResourcePool {
    pool.spec.weight = pool.current_weight();
    pool.spec.weight_range = None;
    pool
}

fn insert_bounded<K: Ord>(all: &mut BTreeMap<K, QueueItem>, key: K, item: QueueItem, max: usize) {
    all.insert(key, item);
    if all.len() > max {
        all.pop_last();
    }
}
