//! `ExternalFrameworks`: which external frameworks to consider for offers, and on which agents. If no agent had
//! anything to offer a framework, later rounds check only the agents that have freed capacity
//! since. Reviving offers makes all agents eligible again.
//!
//! The ledger's *stamp* is a counter of the changes that may free capacity. Its *journal* has the
//! agents of the recent changes.

mod dropped;
mod shared;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Scheduler;

use self::dropped::DroppedLaunch;
use super::accounts::Accounts;
use crate::demand::Demands;
use crate::fairness::Shares;
use crate::ledger::{ChargeTarget, Ledger, ResourceSource};
use crate::model::{CachedFramework, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferIndex;

/// Backoff for a framework whose offers the server rejects, for example because its namespace is
/// terminating.
const BACKOFF: Span = Span::from_ms(250);

/// After a round that made no offers, external frameworks are skipped for a backoff period: 1 ms
/// per this many frameworks. The backoff is needed because there may be thousands of frameworks,
/// and every finished task triggers a round.
const FRAMEWORKS_PER_MS: usize = 40;

/// A round's cache of `Ledger::freed_since`, by stamp. `None` if the journal overflowed.
pub(super) type FreedByStamp = BTreeMap<u64, Option<BTreeSet<ObjectName>>>;

/// An external framework that wants offers for one of its pools.
#[derive(Clone, Debug)]
pub(super) struct OfferRecipient {
    pub(super) framework: Arc<CachedFramework>,
    pub(super) pool: ObjectName,
}

impl OfferRecipient {
    /// Returns the charge target for resources from this agent and source.
    pub(super) fn charge_target(&self, agent: &ObjectName, source: ResourceSource) -> ChargeTarget {
        ChargeTarget {
            framework: self.framework.key.clone(),
            pool: Some(self.pool.clone()),
            agent: agent.clone(),
            source,
        }
    }

    /// Returns the framework's key and the pool.
    pub(super) fn client_key(&self) -> (ObjectKey, ObjectName) {
        (self.framework.key.clone(), self.pool.clone())
    }
}

/// The frameworks with an external scheduler, and which agents each has already been checked against.
#[derive(Debug, Default)]
pub(crate) struct ExternalFrameworks {
    frameworks: BTreeSet<ObjectKey>,
    /// Those that opted in to shared offers.
    sharers: BTreeSet<ObjectKey>,
    /// Those whose offers the server rejected, and when their backoff ends.
    rejected_until: BTreeMap<ObjectKey, UnixMillis>,
    /// Agents that may have resources worth offering.
    offerable: BTreeSet<ObjectName>,
    /// The ledger stamp up to which `offerable` is current.
    stamp: Option<u64>,
    /// For each (framework, pool) pair, the ledger stamp at which the last search found nothing to
    /// offer.
    exhausted_at: BTreeMap<(ObjectKey, ObjectName), u64>,
    /// The (framework, pool) pairs whose offers were capped by a limit, a guarantee or the
    /// framework's own demand. They may become eligible without any capacity being freed.
    withheld: BTreeSet<(ObjectKey, ObjectName)>,
    /// For each (framework, pool) pair, the agent at which its next search starts.
    next_agent: BTreeMap<(ObjectKey, ObjectName), Bound<ObjectName>>,
    /// Each framework's last launch that the launch check refused, and when to forget it. Until
    /// then, offers on which it would fail again are withheld or reduced (`dropped.rs`).
    refused: BTreeMap<ObjectKey, (DroppedLaunch, UnixMillis)>,
    /// External frameworks are skipped until this time.
    backoff_until: Option<UnixMillis>,
}

impl ExternalFrameworks {
    /// Records whether a framework is external, and shares offers. `framework` is `None` if it is gone.
    pub(super) fn observe(&mut self, key: &ObjectKey, framework: Option<&CachedFramework>) {
        let external = framework.filter(|framework| framework.scheduler == Scheduler::External);
        if external.is_some() {
            self.frameworks.insert(key.clone());
        } else if self.frameworks.remove(key) {
            self.next_agent.retain(|(owner, _), _| owner != key);
        }

        if external.is_some_and(|framework| framework.demand.requirements.shared) {
            self.sharers.insert(key.clone());
        } else {
            self.sharers.remove(key);
        }
    }

    pub(super) const fn frameworks(&self) -> &BTreeSet<ObjectKey> {
        &self.frameworks
    }

    /// Activates the external frameworks that want offers and have not yet been checked against all
    /// free capacity. Returns whether any takes part in the round.
    pub(super) fn activate(
        &mut self,
        cache: &ObjectCache,
        accounts: &mut Accounts,
        demands: &Demands,
        now: UnixMillis,
    ) -> bool {
        if self.frameworks.is_empty() {
            return false;
        }
        self.refresh(cache, &accounts.ledger);
        if self.backoff_until.is_some_and(|until| until > now) {
            return false;
        }
        self.backoff_until = None;

        if self.offerable.is_empty() {
            return false;
        }

        let stamp = accounts.ledger.stamp();
        let unsized_request = Shares::offer_request(accounts.ledger.free());
        let mut requests = demands.requests().peekable();
        let mut is_any_active = false;
        for key in &self.frameworks {
            // A framework's place in the DRF order depends on the size and age of its next request.
            // If the size is only a guess, use a request of the same age without a size. `requests`
            // and `frameworks` are both sorted by key, so they are walked together.
            while requests.next_if(|(owner, ..)| *owner < key).is_some() {}
            let next = match requests.next_if(|(owner, ..)| *owner == key) {
                Some((_, request, is_guess)) if is_guess => {
                    Cow::Owned(Arc::new(unsized_request.as_old_as(request)))
                }
                Some((_, request, _)) => Cow::Borrowed(request),
                None => Cow::Borrowed(&unsized_request),
            };

            let Some(framework) = cache.frameworks.get(key) else {
                continue;
            };
            if !self.is_eligible(framework) || !framework.wants_grants() {
                continue;
            }
            for pool in framework.unsuppressed_pools() {
                // The framework is still in the DRF order with this request. Skip the checks below:
                // `AllocationRound::fill` removes it if it cannot be served.
                if accounts.shares.request_of(key, pool) == Some(&**next) {
                    is_any_active = true;
                    continue;
                }

                // If its last search found nothing and no agent has changed since, another would
                // find nothing either.
                let checked_stamp = self.exhausted_at.get(&(key.clone(), pool.clone()));
                if cache.usable_pool(framework, pool).is_some()
                    && checked_stamp.is_none_or(|checked_stamp| *checked_stamp < stamp)
                {
                    accounts.shares.set_request(key, pool, Arc::clone(&next));
                    is_any_active = true;
                }
            }
        }
        is_any_active
    }

    /// Returns where the framework's search resumes, normally after the agent that it was offered
    /// last. If it still has an offer on that agent, the search starts there, because only offers
    /// of one agent can be combined.
    pub(super) fn first_agent_for(
        &self,
        offers: &OfferIndex,
        to: &OfferRecipient,
    ) -> Option<Bound<ObjectName>> {
        let next = self.next_agent.get(&to.client_key())?;
        if let Bound::Excluded(agent) = next
            && offers
                .on_agent(agent)
                .any(|offer| offer.may_be_accepted() && offer.is_for(&to.framework.key))
        {
            return Some(Bound::Included(agent.clone()));
        }
        Some(next.clone())
    }

    /// Returns the next agent that may have resources for the framework.
    pub(super) fn next_candidate_agent(
        &self,
        ledger: &Ledger,
        freed_by_stamp: &mut FreedByStamp,
        client: &(ObjectKey, ObjectName),
        from: Bound<&ObjectName>,
    ) -> Option<ObjectName> {
        let range = (from, Bound::Unbounded);
        let Some(stamp) = self.exhausted_at.get(client).copied() else {
            return self.offerable.range::<ObjectName, _>(range).next().cloned();
        };
        // Most frameworks were last checked in the same round and have the same stamp, so cache the
        // set of freed agents per stamp.
        let freed = freed_by_stamp.entry(stamp).or_insert_with(|| {
            let agents = ledger.freed_since(stamp)?;
            Some(agents.cloned().collect())
        });
        let agents: &BTreeSet<ObjectName> = freed.as_ref().unwrap_or(&self.offerable);
        let mut agents = agents.range::<ObjectName, _>(range);
        agents.find(|name| self.offerable.contains(*name)).cloned()
    }

    /// Sets the agent at which the next search of a framework in a pool starts.
    pub(super) fn resume_at(&mut self, client: (ObjectKey, ObjectName), agent: Bound<ObjectName>) {
        self.next_agent.insert(client, agent);
    }

    /// Whether any agent may have resources worth offering.
    pub(super) fn has_offerable_agents(&self) -> bool {
        !self.offerable.is_empty()
    }

    /// Leaves a full or closed agent out of all searches, until it frees capacity.
    pub(super) fn skip_agent(&mut self, agent: &ObjectName) {
        self.offerable.remove(agent);
    }

    /// Records that no agent currently has anything to offer the framework in this pool.
    pub(super) fn mark_exhausted(&mut self, to: &OfferRecipient, ledger: &Ledger) {
        self.exhausted_at.insert(to.client_key(), ledger.stamp());
    }

    /// Records that free resources were kept from the framework, so that [`Self::retry_withheld`] covers it.
    pub(super) fn mark_withheld(&mut self, to: &OfferRecipient) {
        self.withheld.insert(to.client_key());
    }

    /// Skips all external frameworks for a while, after a round that had nothing for them.
    pub(super) fn back_off(&mut self, now: UnixMillis) {
        let backoff = Span::from_ms(
            u64::try_from(self.frameworks.len() / FRAMEWORKS_PER_MS).unwrap_or(u64::MAX),
        );
        if backoff > Span::ZERO {
            self.backoff_until = Some(now.saturating_add(backoff));
        }
    }

    /// Skips the framework for a while, because the server would probably reject its next offer too.
    pub(super) fn on_offer_rejected(&mut self, framework: &ObjectKey, now: UnixMillis) {
        self.rejected_until.insert(framework.clone(), now + BACKOFF);
    }

    /// False if the framework is terminating, or in backoff after a rejected offer.
    pub(super) fn is_eligible(&self, framework: &CachedFramework) -> bool {
        !framework.meta.deleting && !self.rejected_until.contains_key(&framework.key)
    }

    /// Ends the backoffs and refusals that are due. Returns true if that needs a round although nothing
    /// was freed.
    pub(super) fn expire(&mut self, accounts: &mut Accounts, now: UnixMillis) -> bool {
        let rejected_count = self.rejected_until.len();
        self.rejected_until.retain(|_, until| *until > now);
        if self.rejected_until.len() < rejected_count {
            self.revive_all();
            accounts.mark_freed();
        }

        let has_backoff_ended = self.backoff_until.is_some_and(|until| until <= now);
        if has_backoff_ended {
            self.backoff_until = None;
        }

        let ended_refusals: Vec<_> = self
            .refused
            .extract_if(.., |_, (_, until)| *until <= now)
            .collect();
        for (framework, _) in &ended_refusals {
            self.revive(framework);
        }
        has_backoff_ended || !ended_refusals.is_empty()
    }

    /// Returns when the next backoff or refusal expires.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        let refused = self.refused.values().map(|(_, until)| *until);
        let rejected = self.rejected_until.values().copied();
        refused.chain(rejected).chain(self.backoff_until).min()
    }

    /// Adds the agents that have freed capacity to `offerable`.
    fn refresh(&mut self, cache: &ObjectCache, ledger: &Ledger) {
        let stamp = ledger.stamp();
        if self.stamp == Some(stamp) {
            return;
        }
        match self.stamp.and_then(|stamp| ledger.freed_since(stamp)) {
            Some(agents) => self.offerable.extend(agents.cloned()),
            // This is the first round, or the ledger's journal has overflowed. Any agent may have
            // changed.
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
            .take_while(|(owner, _)| owner == framework);
        for client in own.cloned().collect::<Vec<_>>() {
            self.exhausted_at.remove(&client);
        }
        self.backoff_until = None;
    }

    /// Makes all frameworks eligible for all agents again.
    pub(super) fn revive_all(&mut self) {
        self.exhausted_at.clear();
        self.backoff_until = None;
    }

    /// Makes the capped frameworks eligible again, after limits, guarantees or demands changed.
    pub(super) fn retry_withheld(&mut self) {
        for client in std::mem::take(&mut self.withheld) {
            self.exhausted_at.remove(&client);
        }
    }
}
