//! `TrackedOffer`: one offer, its lifecycle state, and the amount to charge for it.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Conversion, Launched};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::Resources;

use crate::ledger::{AgentAccount, ChargeOwner, ChargeTarget};
use crate::model::{ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::ObjectCache;
use crate::placement::OfferedCapacity;
use crate::queue::TaskClass;
use crate::time::UnixMillis;

/// The framework, pool and agent that a decline filter applies to.
pub(crate) type FilterKey = (ObjectKey, ObjectName, ObjectName);

/// An offer that has had no response for this long is *unused*.
const UNUSED_AFTER: Span = Span::from_secs(5);

/// How long an offer is protected.
pub(crate) const PROTECTED_FOR: Span = Span::from_secs(30);

/// The allocator's view of an offer's lifecycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OfferState {
    /// The create request is in flight.
    Proposed,
    /// The offer is outstanding.
    Open,
    /// Accepted, with the tasks that it launched.
    Accepted(Vec<Launched>),
    /// The delete request is in flight. The offer may still turn out to be accepted.
    Rescinding,
    /// The offer can no longer be accepted. It stays tracked until the watch reports its deletion,
    /// so that a stale watch event is not mistaken for a new offer.
    Closed,
}

/// The allocator's record of one offer.
#[derive(Clone, Debug)]
pub struct TrackedOffer {
    /// Namespace and name.
    pub key: ObjectKey,
    /// The object's uid, once known.
    pub uid: String,
    /// The object's resourceVersion, once known.
    pub version: u64,
    /// The framework, agent and reservation that the offer is charged to.
    pub target: ChargeTarget,
    /// Other frameworks that may accept the offer.
    pub shared_with: Vec<ObjectKey>,
    /// The framework from `shared_with` that accepted the offer, if any.
    pub accepted_by: Option<ObjectKey>,
    /// The pool that is charged.
    pub pool: ObjectName,
    /// The offered resources.
    pub resources: Resources,
    /// For an offer to a Mesos framework: the reserved part of `resources`.
    pub reserved: ReservedParts,
    /// The Volumes that the offer lists.
    pub volumes: Vec<ObjectKey>,
    /// The Reservations and Volumes that took resources of the accepted offer.
    pub conversions: Vec<Conversion>,
    /// Lifecycle state.
    pub phase: OfferState,
    /// Whether the offer is not published yet, so that rounds may still add resources to it.
    pub is_draft: bool,
    /// Whether the offer was made in the current leadership term.
    pub is_current_term: bool,
    /// When the offer was made.
    pub created_at: UnixMillis,
    /// Whether it was made for a waiting task, ahead of others. At first it then counts as that task.
    pub is_protected: bool,
    /// Whether its framework had no scheduler when it was made. It then gives way to anybody.
    pub(crate) is_unattended: bool,
    /// Whether tasks were preempted or capacity was held for the offer.
    pub was_freed: bool,
    /// If tasks of its own framework may have been preempted for it: the priority of the task that it is for.
    pub(crate) freed_for_priority: Option<i32>,
    /// The part of `resources` that is held or booked for other work, and when that needs it.
    pub(crate) held: Option<Box<(Resources, UnixMillis)>>,
    /// The classes of the pending tasks that count on it.
    pub(crate) fitting: Vec<TaskClass>,
    /// What the waiting launches of its accept request, if there are any. It is not charged, and not declined.
    pub(crate) waiting: Option<Box<Resources>>,
    /// Whether an accept of it has been allowed, and so may commit at any moment.
    pub(crate) is_reviewed: bool,
    /// The uids of the tasks of such accepts.
    pub(crate) assumed: BTreeSet<String>,
    /// When the decline filter on the rest of the accepted offer expires.
    pub filter_until: UnixMillis,
    /// Expiry time.
    pub expires_at: UnixMillis,
    /// Whether to rescind the offer as soon as possible.
    pub must_rescind: bool,
    /// Whether the offer has settled and its deletion has been requested.
    pub removing: bool,
    /// Resources of the tasks that the watch showed as bound to the agent before it showed the
    /// offer as accepted, by task uid.
    pub early_tasks: BTreeMap<String, Resources>,
    /// Uids of the tasks that were deleted while the offer was outstanding. Only tasks with the
    /// offer's framework and agent are recorded.
    pub deleted_tasks: BTreeSet<String>,
    /// The amount that is currently charged.
    pub charged: Resources,
    /// `reserved` at the time of that charge.
    pub charged_reserved: ReservedParts,
}

/// What the cache shows of a launched task: bound to its agent, still pending with a known size, or
/// of unknown size.
enum LaunchedTaskState {
    Bound(Resources),
    Pending(Resources),
    Unknown,
}

impl TrackedOffer {
    /// Creates an empty offer in the `Proposed` state.
    pub(crate) fn new(key: ObjectKey, target: ChargeTarget, pool: ObjectName) -> Self {
        Self {
            key,
            uid: String::new(),
            version: 0,
            target,
            shared_with: Vec::new(),
            accepted_by: None,
            pool,
            resources: Resources::default(),
            reserved: ReservedParts::new(),
            volumes: Vec::new(),
            conversions: Vec::new(),
            charged_reserved: ReservedParts::new(),
            phase: OfferState::Proposed,
            is_draft: false,
            is_current_term: true,
            created_at: UnixMillis::EPOCH,
            is_protected: false,
            is_unattended: false,
            was_freed: false,
            freed_for_priority: None,
            held: None,
            fitting: Vec::new(),
            waiting: None,
            is_reviewed: false,
            assumed: BTreeSet::new(),
            filter_until: UnixMillis::EPOCH,
            expires_at: UnixMillis::EPOCH,
            must_rescind: false,
            removing: false,
            early_tasks: BTreeMap::new(),
            deleted_tasks: BTreeSet::new(),
            charged: Resources::default(),
        }
    }

    /// Returns the framework that accepted the offer or, failing that, the one that it was made to.
    #[must_use]
    pub(crate) fn framework(&self) -> &ObjectKey {
        self.accepted_by.as_ref().unwrap_or(&self.target.framework)
    }

    /// Returns the key for a decline filter on this offer.
    #[must_use]
    pub(crate) fn filter_key(&self) -> FilterKey {
        (
            self.framework().clone(),
            self.pool.clone(),
            self.target.agent.clone(),
        )
    }

    /// Whether the framework may accept the offer.
    #[must_use]
    pub(crate) fn is_for(&self, framework: &ObjectKey) -> bool {
        self.target.framework == *framework || self.shared_with.contains(framework)
    }

    /// Returns from when the offer is unused.
    pub(crate) fn unused_at(&self) -> UnixMillis {
        if self.is_unattended {
            return self.created_at;
        }
        self.created_at + UNUSED_AFTER
    }

    /// Whether the offer still counts as a task that is about to start.
    pub(crate) fn is_protected_at(&self, now: UnixMillis) -> bool {
        self.is_protected && now < self.created_at + PROTECTED_FOR
    }

    /// Whether the allocator has decided to rescind the offer.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.must_rescind || self.phase == OfferState::Rescinding || !self.is_current_term
    }

    /// Returns what each reservation provides.
    pub(crate) fn reserved_parts(&self) -> ReservedParts {
        match &self.target.source {
            Some(source) => ReservedParts::from([(source.clone(), self.resources.clone())]),
            None => self.reserved.clone(),
        }
    }

    /// Returns the capacity in which tasks must fit, if the offer has this much left.
    pub(crate) fn capacity(&self, left: &Resources) -> OfferedCapacity {
        OfferedCapacity {
            offers: vec![self.key.clone()],
            left: left.clone(),
            other_ports: Default::default(),
            reserved: self.reserved_parts(),
            claimed: ReservedParts::new(),
            held: self
                .held
                .as_ref()
                .map(|held| held.0.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns a copy of the account without these offers, or `None` if there are none.
    pub(crate) fn account_without<'a>(
        account: &AgentAccount,
        offers: impl Iterator<Item = &'a Self>,
    ) -> Option<AgentAccount> {
        offers.fold(None, |known, offer| {
            let owner = ChargeOwner::Offer(offer.key.clone());
            let sources = (&offer.charged_reserved, &offer.target.source);
            Some(
                known
                    .as_ref()
                    .unwrap_or(account)
                    .without_charge(&owner, sources, &offer.charged),
            )
        })
    }

    /// Whether the offer can still be accepted.
    #[must_use]
    pub(crate) fn may_be_accepted(&self) -> bool {
        match self.phase {
            OfferState::Proposed | OfferState::Open | OfferState::Rescinding => true,
            OfferState::Accepted(_) | OfferState::Closed => false,
        }
    }

    /// Returns the amount to charge for the offer, and whether the offer has settled. It has
    /// settled once it is accepted and all its launched tasks and conversions have been observed.
    #[must_use]
    pub fn due_charge(&self, cache: &ObjectCache) -> (Resources, bool) {
        match &self.phase {
            OfferState::Proposed | OfferState::Open | OfferState::Rescinding => {
                let early = self.early_tasks.values();
                let early = early.fold(Resources::default(), |a, b| a.saturating_add(b));
                (self.resources.saturating_sub(&early), false)
            }
            OfferState::Accepted(launched) => self.due_charge_after_accept(cache, launched),
            OfferState::Closed => (Resources::default(), false),
        }
    }

    fn due_charge_after_accept(
        &self,
        cache: &ObjectCache,
        launched: &[Launched],
    ) -> (Resources, bool) {
        let mut seen = Resources::default();
        let mut known = Resources::default();
        let is_converted = self
            .conversions
            .iter()
            .all(|conversion| self.is_observed(cache, conversion));
        let mut all_seen = is_converted;
        let mut all_known = is_converted;
        for task in launched {
            match self.launched_state(cache, task) {
                LaunchedTaskState::Bound(resources) => seen = seen.saturating_add(&resources),
                LaunchedTaskState::Pending(resources) => {
                    known = known.saturating_add(&resources);
                    all_seen = false;
                }
                LaunchedTaskState::Unknown => (all_seen, all_known) = (false, false),
            }
        }
        let due = if all_known {
            known
        } else {
            self.resources.saturating_sub(&seen)
        };
        (due, all_seen)
    }

    fn is_observed(&self, cache: &ObjectCache, conversion: &Conversion) -> bool {
        let key = self.key.sibling(&conversion.name);
        let generation = match conversion.kind.as_str() {
            "Volume" => cache
                .volumes
                .get(&key)
                .and_then(|volume| volume.object.metadata.generation),
            _ => cache
                .reservations
                .get(&key)
                .map(|reservation| reservation.generation),
        };
        generation.is_some_and(|generation| generation >= conversion.generation)
    }

    /// Adds to the reserved part.
    pub(crate) fn add_reserved(&mut self, more: &ReservedParts) {
        for (key, part) in more {
            let known = self.reserved.entry(key.clone()).or_default();
            *known = known.saturating_add(part);
        }
    }

    fn launched_state(&self, cache: &ObjectCache, launched: &Launched) -> LaunchedTaskState {
        let task = cache.tasks.get(&self.key.sibling(&launched.name));
        match task.filter(|task| task.meta.uid == launched.uid) {
            // The task is already on a later attempt. That attempt may have a different size, so
            // the size of the launched attempt is no longer known.
            Some(task) if task.attempt > launched.attempt => {
                LaunchedTaskState::Bound(Resources::default())
            }
            Some(task) if task.attempt == launched.attempt && task.state != TaskState::Pending => {
                LaunchedTaskState::Bound(task.charged_resources().clone())
            }
            // The task's ports are unknown until the watch shows it as bound to its agent.
            Some(task) if !task.shape.ports.is_empty() => LaunchedTaskState::Unknown,
            Some(task) if self.resources.has_revocable() => {
                LaunchedTaskState::Pending(task.shape.resources.clone().into_revocable())
            }
            Some(task) => LaunchedTaskState::Pending(task.shape.resources.clone()),
            // The task was deleted. Either the watch reported the deletion, or the task is missing
            // from a list that is at least as recent as the acceptance.
            None if self.deleted_tasks.contains(&launched.uid) => {
                LaunchedTaskState::Bound(Resources::default())
            }
            None if self.version > 0 && cache.tasks.list_version() >= self.version => {
                LaunchedTaskState::Bound(Resources::default())
            }
            None => LaunchedTaskState::Unknown,
        }
    }

    /// Returns the part of the offer that the framework did not use, as far as known.
    #[must_use]
    pub(crate) fn remainder(&self, cache: &ObjectCache) -> Resources {
        let OfferState::Accepted(launched) = &self.phase else {
            return self.resources.clone();
        };
        let waiting = self.waiting.as_deref().cloned().unwrap_or_default();
        let taken = launched.iter().fold(waiting, |sum, task| {
            match self.launched_state(cache, task) {
                LaunchedTaskState::Bound(resources) | LaunchedTaskState::Pending(resources) => {
                    sum.saturating_add(&resources)
                }
                LaunchedTaskState::Unknown => sum,
            }
        });
        self.resources.saturating_sub(&taken)
    }
}
