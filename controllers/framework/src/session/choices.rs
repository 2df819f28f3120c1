//! The choices of a session: which it sends after a round, and what becomes of them.
//!
//! A launch on free capacity is a choice without `mayPreempt`. The allocator normally binds it at once. If it
//! does not, the task is pending in the next round again, and the choice lasts only if that round repeats it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use stoa_client::FailureStatus;
use stoa_manifests::accept::GangId;
use stoa_manifests::kinds::{AgentChoice, Task};

use super::{DriverSession, WATCH_TIMEOUT, has_passed, progress};
use crate::request::{DriverRequest, LocatedRefusal, PlannedChoice};
use crate::scores::RoundScores;
use crate::{AgentOffer, FrameworkScheduler, RefusalCause, TaskState};

/// How long the next round waits for the binding of a choice that the watch has shown.
const BINDING_WAIT: SignedDuration = SignedDuration::from_millis(250);

/// A launch that rounds have repeated for this long waits for something that the scores do not show.
const STUCK_AFTER: SignedDuration = SignedDuration::from_secs(2);

/// The same for a launch that waits for an offer. Another framework may keep its own offer of the agent for 5 s.
const OFFER_STUCK_AFTER: SignedDuration = SignedDuration::from_secs(10);

/// A transaction takes no further unit once it has this many choices.
const CHOICES_MAX: usize = 512;

/// The last write of a task's choice.
#[derive(Debug)]
pub(super) struct SentChoice {
    choice: Option<AgentChoice>,
    uid: Option<String>,
    attempt: u32,
    at: Timestamp,
}

impl SentChoice {
    fn new(task: &Task, choice: Option<AgentChoice>, at: Timestamp) -> Self {
        Self {
            choice,
            uid: task.uid(),
            attempt: progress(task).attempt,
            at,
        }
    }
}

impl DriverSession {
    /// Whether a round would decide about tasks whose choices may be about to start them.
    pub(super) fn awaits_choices(&self, now: Timestamp) -> bool {
        self.unresolved_choices().any(|(sent, task)| {
            if !is_equivalent(sent.choice.as_ref(), stored_choice(task)) {
                return !has_passed(WATCH_TIMEOUT, sent.at, now);
            }
            let is_explained = task.status.iter().any(|status| status.waiting.is_some());
            let awaits_offer = sent.choice.as_ref().is_some_and(|choice| choice.as_offer);
            is_launch(sent.choice.as_ref())
                && !awaits_offer
                && !is_explained
                && !has_passed(BINDING_WAIT, sent.at, now)
        })
    }

    /// Whether a launched task has left the allocator's queue, and the watch has not shown it as bound yet. A
    /// scheduler that counts its running tasks would launch too many.
    pub(super) fn is_binding(&self, scores: &RoundScores, now: Timestamp) -> bool {
        self.unresolved_choices().any(|(sent, task)| {
            sent.choice.is_some()
                && scores.place(task).is_none()
                && !task.spec.killed
                && !has_passed(WATCH_TIMEOUT, sent.at, now)
        })
    }

    /// Returns the sent choices of the tasks that are still pending in the same run.
    fn unresolved_choices(&self) -> impl Iterator<Item = (&SentChoice, &Task)> {
        self.sent_choices.iter().filter_map(|(name, sent)| {
            let task = self.cache.tasks.records().get(name)?;
            let now = progress(task);
            let is_same_run = task.metadata.uid == sent.uid && now.attempt == sent.attempt;
            (is_same_run && now.state == TaskState::Pending).then_some((sent, &**task))
        })
    }

    /// Forgets the choices that are resolved, and refuses the launches that are stuck.
    pub(super) fn review_choices(
        &mut self,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) {
        // A launch of an earlier instance counts from now.
        for (name, task) in self.cache.tasks.records().iter() {
            let stored = stored_choice(task);
            if is_launch(stored) && !self.sent_choices.contains_key(name) {
                let sent = SentChoice::new(task, stored.cloned(), now);
                self.sent_choices.insert(name.clone(), sent);
            }
        }

        let mut kept = BTreeSet::new();
        let mut stuck = Vec::new();
        for (sent, task) in self.unresolved_choices() {
            let Some(choice) = stored_choice(task).filter(|choice| !choice.may_preempt) else {
                continue;
            };
            let (timeout, outcome) = if choice.as_offer {
                (OFFER_STUCK_AFTER, "offered")
            } else {
                (STUCK_AFTER, "bound to")
            };
            if !has_passed(timeout, sent.at, now) {
                kept.insert(task.name_any());
                continue;
            }
            let status = task.status.as_ref();
            let explanation = status.and_then(|status| status.waiting.as_ref());
            let cause = explanation.map_or("it is not its turn", |waiting| &waiting.summary);
            let text = format!("it was not {outcome} agent {}: {cause}", choice.agent);
            let refusal = RefusalCause::CapacityHeld.because(text);
            stuck.push((task.name_any(), choice.agent.clone(), refusal));
        }

        self.sent_choices.retain(|name, _| kept.contains(name));
        for (name, agent, refusal) in stuck {
            scheduler.on_refusal(&name, &refusal);
            let refused = self.refused.entry(agent).or_default();
            refused.insert(name, (refusal, now));
        }
    }

    /// Takes the launches that are choices out of the offers. Returns the round's choices by task, with those that
    /// the scheduler has made or withdrawn itself.
    pub(super) fn decided_choices(
        offers: &mut [AgentOffer],
        explicit: BTreeMap<String, Option<String>>,
    ) -> BTreeMap<String, Option<AgentChoice>> {
        let explicit = explicit.into_iter().map(|(task, agent)| {
            let choice = agent.map(|agent| AgentChoice {
                agent,
                pool: None,
                may_preempt: true,
                as_offer: false,
            });
            (task, choice)
        });
        let mut decided = BTreeMap::from_iter(explicit);

        // A gang starts in one transaction, so it cannot be accepted in part and chosen in part.
        let launches = offers.iter().flat_map(|offer| &offer.launches);
        let chosen = launches.filter(|launch| launch.is_chosen);
        let chosen_units = BTreeSet::from_iter(chosen.map(|launch| Arc::as_ptr(&launch.unit)));
        for offer in offers {
            let choice = AgentChoice {
                agent: offer.spec().agent.clone(),
                pool: Some(offer.spec().pool.clone()),
                may_preempt: false,
                as_offer: false,
            };
            let launches = offer.launches.extract_if(.., |launch| {
                chosen_units.contains(&Arc::as_ptr(&launch.unit))
            });
            decided.extend(launches.map(|launch| (launch.task.name_any(), Some(choice.clone()))));
        }
        decided
    }

    /// Returns the transactions that make the stored choices match the `decided` ones. `accepted` are the tasks
    /// that the round launches with offers.
    pub(super) fn choice_requests(
        &self,
        decided: &BTreeMap<String, Option<AgentChoice>>,
        accepted: &BTreeSet<String>,
        scores: &RoundScores,
    ) -> Vec<DriverRequest> {
        let mut changes = Vec::new();
        for (name, task) in self.cache.tasks.records().iter() {
            if progress(task).state != TaskState::Pending || accepted.contains(name) {
                continue;
            }
            let stored = stored_choice(task);
            let choice = match decided.get(name) {
                Some(choice) if !is_equivalent(choice.as_ref(), stored) => choice.clone(),
                // The scheduler has not repeated its launch, although it could have.
                None if is_launch(stored) && scores.place(task).is_some() => None,
                Some(_) | None => continue,
            };
            let gang = GangId::of(&task.spec);
            changes.push(PlannedChoice {
                task: Arc::clone(task),
                unit: gang.map_or_else(|| name.clone(), |gang| format!("gang/{}", gang.name)),
                choice,
            });
        }

        // Withdrawals go first, and with the choices that replace them: if such a task is bound meanwhile,
        // the transaction fails, and the scheduler decides again. The others keep the order of the queue.
        changes.sort_by_cached_key(|planned| {
            let place = scores.place(&planned.task);
            (planned.choice.is_some(), place, planned.unit.clone())
        });
        let mut batches: Vec<Vec<PlannedChoice>> = Vec::new();
        for planned in changes {
            let continues = |batch: &Vec<PlannedChoice>| {
                batch.len() < CHOICES_MAX
                    || batch.last().is_some_and(|last| last.unit == planned.unit)
            };
            match batches.last_mut() {
                Some(batch) if continues(batch) => batch.push(planned),
                Some(_) | None => batches.push(vec![planned]),
            }
        }
        let request = |batch| DriverRequest::choose(&self.namespace, batch);
        batches.into_iter().map(request).collect()
    }

    pub(super) fn on_choices_applied(&mut self, request: &DriverRequest, now: Timestamp) {
        for PlannedChoice { task, choice, .. } in &request.chosen {
            let sent = SentChoice::new(task, choice.clone(), now);
            self.sent_choices.insert(task.name_any(), sent);
        }
    }

    /// Returns the request without the refused unit, unless the scheduler must decide again.
    pub(super) fn on_choices_rejected(
        &mut self,
        request: DriverRequest,
        failure: &FailureStatus,
        scheduler: &mut dyn FrameworkScheduler,
        now: Timestamp,
    ) -> Option<DriverRequest> {
        let LocatedRefusal {
            operation, refusal, ..
        } = LocatedRefusal::all(&request, failure).into_iter().next()?;
        let index = operation.unwrap_or(0);
        let refused = request.chosen.get(index)?;
        let name = refused.task.name_any();
        let is_outdated = refusal.cause == RefusalCause::TaskNotPending;
        if is_outdated && stored_choice(&refused.task).is_some() {
            return None;
        }
        scheduler.on_refusal(&name, &refusal);
        if let Some(choice) = &refused.choice {
            let of_agent = self.refused.entry(choice.agent.clone()).or_default();
            of_agent.insert(name, (refusal, now));
        }

        // A rejection names one task, so after a second one only the earlier tasks are sent again.
        let unit = refused.unit.clone();
        let mut rest = request.chosen;
        if request.is_retry || operation.is_none() {
            rest.truncate(index);
        }
        rest.retain(|planned| planned.unit != unit);
        (!rest.is_empty()).then(|| DriverRequest {
            is_retry: true,
            ..DriverRequest::choose(&self.namespace, rest)
        })
    }
}

fn stored_choice(task: &Task) -> Option<&AgentChoice> {
    task.status.as_ref()?.choice.as_ref()
}

/// Whether it is the choice of a launch on free capacity, and not one that is meant to wait.
fn is_launch(choice: Option<&AgentChoice>) -> bool {
    choice.is_some_and(|choice| !choice.may_preempt)
}

/// Whether the stored choice does all that the decided one would. The server may have added a pool.
fn is_equivalent(decided: Option<&AgentChoice>, stored: Option<&AgentChoice>) -> bool {
    let (Some(decided), Some(stored)) = (decided, stored) else {
        return decided == stored;
    };
    let is_same_pool =
        decided.pool.is_none() || stored.pool.is_none() || decided.pool == stored.pool;
    decided.agent == stored.agent
        && decided.as_offer == stored.as_offer
        && is_same_pool
        && (stored.may_preempt || !decided.may_preempt)
}

#[cfg(test)]
mod tests;
