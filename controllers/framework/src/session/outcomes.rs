//! What a session learns from the responses to its requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube::{Resource, ResourceExt};
use stoa_client::FailureStatus;
use stoa_manifests::accept::GangId;
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::kinds::Framework;

use super::{DriverSession, has_passed, progress};
use crate::request::{DriverRequest, LocatedRefusal};
use crate::{AcceptRefusal, AgentOffer, FrameworkScheduler, RefusalCause};

/// How long a warning is not repeated.
const WARNING_INTERVAL: SignedDuration = SignedDuration::from_secs(60);

/// Offers also end during shorter rounds, but not because of them.
const SLOW_ROUND: Duration = Duration::from_secs(1);

impl DriverSession {
    /// Records that a request was applied.
    pub fn on_applied(&mut self, request: &DriverRequest, now: Timestamp) {
        self.on_choices_applied(request, now);
        for offer in &request.accepted {
            self.ended_offers.extend(offer.names.iter().cloned());
            let named = offer.launched().filter(|it| it.metadata.name.is_some());
            self.unobserved
                .extend(named.map(|it| (it.name_any(), progress(it).attempt)));
        }
        let created = request.operations.iter().filter(|it| {
            it.verb == TransactionVerb::Create
                && it.subresource.is_none()
                && !it.target.name.is_empty()
        });
        self.unobserved_changes
            .extend(created.map(|it| (it.target.resource.clone(), it.target.name.clone())));
        self.written_at = now;
    }

    /// Records that a request was rejected. Returns the accept of the units that were not refused, if any.
    pub fn on_rejected(
        &mut self,
        request: DriverRequest,
        failure: &FailureStatus,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) -> Option<DriverRequest> {
        if !request.chosen.is_empty() {
            return self.on_choices_rejected(request, failure, scheduler, now);
        }
        let mut refused_units = BTreeSet::new();
        for located in LocatedRefusal::all(&request, failure) {
            if request.accepted.is_empty() {
                self.refused_writes.insert(request.subject(), now);
                self.on_write_rejected(&request, failure.code, &located.refusal, scheduler);
            }
            for offer in selected(&request.accepted, located.accept) {
                self.on_accept_refused(offer, &located, scheduler, now);
                // A quota names one task at a time, so after a second refusal only the earlier tasks are sent again.
                let count = if request.is_retry || located.task.is_none() {
                    usize::MAX
                } else {
                    1
                };
                let launches = offer
                    .launches
                    .iter()
                    .skip(located.task.unwrap_or(0))
                    .take(count);
                refused_units.extend(launches.map(|it| Arc::as_ptr(&it.unit)));
            }
        }
        // The next round would fill the offer again, perhaps with tasks that are refused for the same cause.
        let mut rest = request.accepted;
        rest.retain_mut(|offer| {
            offer
                .launches
                .retain(|it| !refused_units.contains(&Arc::as_ptr(&it.unit)));
            !offer.launches.is_empty()
        });
        (!rest.is_empty() && !refused_units.is_empty()).then(|| DriverRequest {
            is_retry: true,
            ..DriverRequest::accept(&self.framework, rest)
        })
    }

    /// Passes a warning about an object on, unless its text was lately.
    pub(crate) fn warn(
        &mut self,
        subject: &str,
        text: String,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) {
        self.warned_at
            .retain(|_, at| !has_passed(WARNING_INTERVAL, *at, now));
        self.warned_at.entry(text).or_insert_with_key(|text| {
            scheduler.on_warning(&format!("{subject}: {text}"));
            now
        });
    }

    fn on_write_rejected(
        &mut self,
        request: &DriverRequest,
        code: u16,
        refusal: &AcceptRefusal,
        scheduler: &mut dyn FrameworkScheduler,
    ) {
        let target = &request.operations[0].target;
        if target.resource == Framework::plural(&()) {
            self.demand.on_write_rejected();
            self.waits
                .take_if(|_| request.operations[0].body.get("metadata").is_some());
        }
        // With these, the cache was behind, and the next round shows the object as it is. But it never shows
        // another framework's task.
        if !matches!(code, 404 | 409) || refusal.cause == RefusalCause::AlreadyExists {
            scheduler.on_refusal(&target.name, refusal);
        }
    }

    fn on_accept_refused(
        &mut self,
        offer: &AgentOffer,
        located: &LocatedRefusal,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) {
        let refusal = &located.refusal;
        if refusal.cause == RefusalCause::OfferEnded
            && let Some(name) = offer.names.get(located.offer)
        {
            self.ended_offers.insert(name.clone());
            if self.round_time >= SLOW_ROUND {
                let text = format!(
                    "a round took {} s and outlasted its offers; decide faster, or raise the Framework's offerTimeout",
                    self.round_time.as_secs()
                );
                self.warn(name, text, scheduler, now);
            }
            return scheduler.on_refusal(name, refusal);
        }
        for task in selected(&offer.launches, located.task).map(|it| &it.task) {
            if refusal.cause != RefusalCause::IncompleteGang || GangId::of(&task.spec).is_some() {
                let refused = self.refused.entry(offer.spec().agent.clone()).or_default();
                refused.insert(task.name_any(), (refusal.clone(), now));
                scheduler.on_refusal(&task.name_any(), refusal);
            }
        }
    }
}

/// Returns the element at an index, or all without one.
fn selected<T>(all: &[T], index: Option<usize>) -> impl Iterator<Item = &T> {
    all.iter()
        .skip(index.unwrap_or(0))
        .take(index.map_or(usize::MAX, |_| 1))
}
