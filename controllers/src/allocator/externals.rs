//! Tracks which external frameworks to consider for offers, and on which agents. If no agent had
//! anything to offer a framework, later rounds check only the agents that have freed capacity
//! since. Reviving offers makes all agents eligible again.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::Allocator;
use super::dropped::DroppedLaunch;
use super::round::{AllocationRound, OfferRecipient};
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;

/// After a round that made no offers, external frameworks are skipped for a backoff period: 1 ms
/// per this many frameworks. The backoff is needed because there may be thousands of frameworks,
/// and every finished task triggers a round.
const FRAMEWORKS_PER_MS: usize = 40;

/// An agent is *contended* for this long after built-in tasks have displaced its offers twice within it.
const CONTENDED_MS: u64 = 30_000;

/// Which agents each external framework has already been checked against.
#[derive(Debug, Default)]
pub(super) struct ExternalOfferState {
    /// Agents that may have resources worth offering.
    pub(super) offerable: BTreeSet<ObjectName>,
    /// The ledger stamp up to which `offerable` is current.
    stamp: Option<u64>,
    /// For each (framework, pool) pair, the ledger stamp at which the last search found nothing to
    /// offer.
    exhausted_at: BTreeMap<(ObjectKey, ObjectName), u64>,
    /// The (framework, pool) pairs whose offers were capped by a limit, a guarantee or the
    /// framework's own demand. They may become eligible without any capacity being freed.
    pub(super) withheld: BTreeSet<(ObjectKey, ObjectName)>,
    /// For each (framework, pool) pair, the agent at which its next search starts.
    pub(super) next_agent: BTreeMap<(ObjectKey, ObjectName), Bound<ObjectName>>,
    /// The sum of [`super::TrackedOffer::task_slots`] in each pool and its descendants.
    pub(super) task_slots: BTreeMap<ObjectName, usize>,
    /// When each recent displacement of offers stops counting, and its agent; oldest first.
    displacements: VecDeque<(u64, ObjectName)>,
    /// For each of those agents, the end of its last one, and whether it is contended.
    displaced_on: BTreeMap<ObjectName, (u64, bool)>,
    /// What was dropped last for each framework, and until when it counts.
    pub(super) refused: BTreeMap<ObjectKey, (DroppedLaunch, u64)>,
    /// External frameworks are skipped until this time.
    backoff_until_ms: Option<u64>,
}

impl ExternalOfferState {
    /// Adds the agents that have freed capacity to `offerable`.
    fn refresh(&mut self, cache: &ObjectCache, ledger: &Ledger) {
        let stamp = ledger.stamp();
        if self.stamp == Some(stamp) {
            return;
        }
        match self.stamp.and_then(|stamp| ledger.freed_since(stamp)) {
            Some(agents) => self.offerable.extend(agents.cloned()),
            None => {
                self.offerable = cache
                    .agents
                    .iter()
                    .map(|agent| agent.name.clone())
                    .collect()
            }
        }
        self.stamp = Some(stamp);
    }

    /// Makes the framework eligible for all agents again.
    pub(super) fn revive(&mut self, framework: &ObjectKey) {
        let entries = self
            .exhausted_at
            .range((framework.clone(), ObjectName::from(""))..);
        let own = entries
            .map(|(client, _)| client)
            .take_while(|(of, _)| of == framework);
        for client in own.cloned().collect::<Vec<_>>() {
            self.exhausted_at.remove(&client);
        }
        self.backoff_until_ms = None;
    }

    /// Makes all frameworks eligible for all agents again.
    pub(super) fn revive_all(&mut self) {
        self.exhausted_at.clear();
        self.backoff_until_ms = None;
    }

    /// Makes the capped frameworks eligible again, after limits, guarantees or demands changed.
    pub(super) fn retry_withheld(&mut self) {
        for client in std::mem::take(&mut self.withheld) {
            self.exhausted_at.remove(&client);
        }
    }

    /// Clears the backoff and returns true if the backoff has expired.
    pub(super) fn take_expired_backoff(&mut self, now_ms: u64) -> bool {
        self.backoff_until_ms
            .take_if(|until_ms| *until_ms <= now_ms)
            .is_some()
    }

    /// Drops what is kept for a framework that is gone, or no longer external.
    pub(super) fn forget(&mut self, framework: &ObjectKey) {
        self.next_agent.retain(|(of, _), _| of != framework);
    }

    pub(super) fn record_displacement(&mut self, agent: &ObjectName, now_ms: u64) {
        let until_ms = now_ms + CONTENDED_MS;
        let is_repeated = self.displaced_on.contains_key(agent);
        self.displaced_on
            .insert(agent.clone(), (until_ms, is_repeated));
        self.displacements.push_back((until_ms, agent.clone()));
    }

    /// Keeps an agent contended while built-in tasks arrive on it. They would displace a whole offer again.
    pub(super) fn record_binding(&mut self, agent: &ObjectName, now_ms: u64) {
        if let Some((until_ms, true)) = self.displaced_on.get(agent)
            && *until_ms < now_ms + CONTENDED_MS / 2
        {
            self.record_displacement(agent, now_ms);
        }
    }

    /// Whether built-in tasks keep displacing the agent's offers.
    pub(super) fn is_contended(&self, agent: &ObjectName) -> bool {
        self.displaced_on
            .get(agent)
            .is_some_and(|(_, is_contended)| *is_contended)
    }

    /// Returns the agents that are no longer contended.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<ObjectName> {
        let mut ended = Vec::new();
        while let Some((_, agent)) = self
            .displacements
            .pop_front_if(|(until_ms, _)| *until_ms <= now_ms)
        {
            if self
                .displaced_on
                .get(&agent)
                .is_some_and(|(until_ms, _)| *until_ms <= now_ms)
            {
                ended.extend(self.is_contended(&agent).then(|| agent.clone()));
                self.displaced_on.remove(&agent);
            }
        }
        ended
    }

    /// Returns whether a framework is eligible for further agents again.
    pub(super) fn expire_refusals(&mut self, now_ms: u64) -> bool {
        let ended = Vec::from_iter(
            self.refused
                .extract_if(.., |_, (_, until_ms)| *until_ms <= now_ms),
        );
        ended
            .iter()
            .for_each(|(framework, _)| self.revive(framework));
        !ended.is_empty()
    }

    /// Returns the time at which the backoff, a displacement or a refusal expires.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let displaced = self.displacements.front().map(|(until_ms, _)| *until_ms);
        let refused = self.refused.values().map(|(_, until_ms)| *until_ms);
        refused.chain(displaced).chain(self.backoff_until_ms).min()
    }
}

impl Allocator {
    /// Returns where the framework's search resumes. An agent on which it still has an offer goes first,
    /// because only offers of one agent can be combined.
    pub(super) fn first_agent_for(&self, to: &OfferRecipient) -> Option<Bound<ObjectName>> {
        let next = self.external_state.next_agent.get(&to.client_key())?;
        if let Bound::Excluded(agent) = next
            && self
                .offers
                .on_agent(agent)
                .any(|it| it.may_be_accepted() && it.is_for(&to.framework.key))
        {
            return Some(Bound::Included(agent.clone()));
        }
        Some(next.clone())
    }
}

impl AllocationRound<'_> {
    /// Activates the external frameworks that want offers and have not yet been checked against all
    /// free capacity.
    pub(super) fn activate_externals(&mut self) {
        let cache = self.cache;
        let now_ms = self.now_ms;
        let allocator = &mut *self.allocator;
        let external_state = &mut allocator.external_state;
        if allocator.externals.is_empty() {
            return;
        }
        external_state.refresh(cache, &allocator.ledger);
        if external_state
            .backoff_until_ms
            .is_some_and(|rest| rest > now_ms)
        {
            return;
        }
        external_state.backoff_until_ms = None;

        if external_state.offerable.is_empty() {
            return;
        }
        let stamp = allocator.ledger.stamp();
        let unknown = Shares::offer_request(allocator.ledger.free());
        let mut requests = allocator.demands.requests().peekable();
        for key in &allocator.externals {
            while requests.next_if(|(owner, ..)| *owner < key).is_some() {}
            let next = match requests.next_if(|(owner, ..)| *owner == key) {
                Some((_, request, true)) => Cow::Owned(Arc::new(unknown.as_old_as(request))),
                Some((_, request, false)) => Cow::Borrowed(request),
                None => Cow::Borrowed(&unknown),
            };
            let Some(framework) = cache.frameworks.get(key) else {
                continue;
            };
            if framework.meta.deleting || allocator.backoff_until.contains_key(key) {
                continue;
            }
            for pool in framework.unsuppressed_pools() {
                // An active framework stays active, and `fill` checks it when it is served.
                if allocator.shares.request_of(key, pool) == Some(&**next) {
                    self.has_externals = true;
                    continue;
                }
                let checked_stamp = external_state
                    .exhausted_at
                    .get(&(key.clone(), pool.clone()));
                if cache.usable_pool(framework, pool).is_some()
                    && checked_stamp.is_none_or(|checked_stamp| *checked_stamp < stamp)
                {
                    allocator.shares.set_request(key, pool, Arc::clone(&next));
                    self.has_externals = true;
                }
            }
        }
    }

    /// Returns the next agent that may have resources for the framework.
    pub(super) fn next_candidate_agent(
        &mut self,
        client: &(ObjectKey, ObjectName),
        from: Bound<&ObjectName>,
    ) -> Option<ObjectName> {
        let external_state = &self.allocator.external_state;
        let range = (from, Bound::Unbounded);
        let Some(stamp) = external_state.exhausted_at.get(client).copied() else {
            return external_state
                .offerable
                .range::<ObjectName, _>(range)
                .next()
                .cloned();
        };
        // Most frameworks were last checked in the same round and have the same stamp, so cache the
        // set of freed agents per stamp.
        let ledger = &self.allocator.ledger;
        let freed = self.freed_by_stamp.entry(stamp).or_insert_with(|| {
            let agents = ledger.freed_since(stamp)?;
            Some(agents.cloned().collect())
        });
        let agents: &BTreeSet<ObjectName> = freed.as_ref().unwrap_or(&external_state.offerable);
        let mut agents = agents.range::<ObjectName, _>(range);
        agents
            .find(|name| external_state.offerable.contains(*name))
            .cloned()
    }

    /// Records that no agent currently has anything to offer the framework in this pool.
    pub(super) fn mark_exhausted(&mut self, to: &OfferRecipient) {
        let stamp = self.allocator.ledger.stamp();
        self.allocator
            .external_state
            .exhausted_at
            .insert(to.client_key(), stamp);
    }

    /// Starts the backoff for external frameworks if the round made no offers.
    pub(super) fn back_off_if_no_offers(&mut self) {
        let backoff_ms = self.allocator.externals.len() / FRAMEWORKS_PER_MS;
        if self.has_externals && self.created_offers.is_empty() && backoff_ms > 0 {
            let until_ms = u64::try_from(backoff_ms).unwrap_or(u64::MAX);
            self.allocator.external_state.backoff_until_ms =
                Some(self.now_ms.saturating_add(until_ms));
        }
    }
}
