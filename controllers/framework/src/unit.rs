//! `TaskUnit`: a single task, or the tasks of a gang, which start together.

use std::cell::Cell;
use std::collections::BTreeMap;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kube::{Resource, ResourceExt};
use stoa_manifests::accept::GangId;
use stoa_manifests::kinds::{AgentChoice, Task};
use stoa_manifests::ports;
use stoa_manifests::resources::{Ranges, Resources};

use crate::change::{LaunchChanges, RoundChange};
use crate::effort::SearchEffort;
use crate::search::{OfferSearch, no_offer};
use crate::{AcceptRefusal, AgentOffer, FrameworkObject, RefusalCause};

/// Tasks that are launched all or not at all: one task, a TaskGroup, or a gang of Pods.
#[derive(Debug)]
pub struct TaskUnit {
    /// Never empty.
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) fixed_ports: Ranges,
    /// Why it cannot start on any agent.
    pub(crate) blocked: Option<AcceptRefusal>,
    pub(crate) colocation: Option<GangColocation>,
    pub(crate) is_launched: Cell<bool>,
    /// They go with the first task.
    pub(crate) changes: LaunchChanges,
    /// Set if a round has shown it as pending.
    pub(crate) round: Option<Arc<RoundActivity>>,
}

/// What the units and offers of one round record for the driver.
#[derive(Debug, Default)]
pub(crate) struct RoundActivity(Mutex<RecordedActivity>);

#[derive(Debug, Default)]
pub(crate) struct RecordedActivity {
    /// Whether the scheduler has prepared or tried a launch that only an accept can make.
    pub(crate) needs_offers: bool,
    pub(crate) effort: SearchEffort,
    /// Whether the framework's offers are on. Only then is it worth asking for those of certain agents.
    pub(crate) has_offers_on: bool,
    /// The agents of which offers are wanted, by task.
    pub(crate) offer_requests: BTreeMap<String, AgentChoice>,
}

impl RoundActivity {
    pub(crate) fn new(effort: SearchEffort, has_offers_on: bool) -> Self {
        Self(Mutex::new(RecordedActivity {
            effort,
            has_offers_on,
            ..RecordedActivity::default()
        }))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, RecordedActivity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The rule of a TaskGroup with the placement `SameAgent`.
#[derive(Clone, Debug)]
pub(crate) struct GangColocation {
    pub(crate) gang: GangId,
    /// The agent on which some of its tasks run.
    pub(crate) agent: Option<String>,
}

impl TaskUnit {
    /// A new task, which the accept creates. `spec.framework` may be empty. Give it a name that follows
    /// from its work, and look for that with [`crate::Round::task`] first: it then runs exactly once.
    #[must_use]
    pub fn new(mut task: Task) -> Self {
        task.metadata.uid = None;
        task.metadata.resource_version = None;
        Self::of(vec![Arc::new(task)], None)
    }

    pub(crate) fn of(tasks: Vec<Arc<Task>>, blocked: Option<AcceptRefusal>) -> Self {
        Self {
            fixed_ports: ports::fixed_ports(tasks.iter().map(|task| &task.spec)),
            tasks,
            blocked,
            colocation: None,
            is_launched: Cell::new(false),
            changes: LaunchChanges::default(),
            round: None,
        }
    }

    /// Returns the tasks. There is at least one.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().map(AsRef::as_ref)
    }

    /// Returns the name of the first task.
    #[must_use]
    pub fn name(&self) -> String {
        self.tasks[0].name_any()
    }

    /// Returns the agent for which its first task waits, after [`crate::Round::choose`] or a launch that the
    /// allocator could not bind at once. That task's `status.waiting` says why.
    #[must_use]
    pub fn choice(&self) -> Option<&str> {
        Some(&self.tasks[0].status.as_ref()?.choice.as_ref()?.agent)
    }

    /// Returns the sum of the tasks' requests.
    #[must_use]
    pub fn resources(&self) -> Resources {
        let each = self
            .tasks()
            .filter_map(|task| task.spec.resources.exact().ok());
        each.fold(Resources::default(), |sum, own| sum.saturating_add(&own))
    }

    /// Checks that the unit can start, given a suitable offer.
    ///
    /// # Errors
    /// A task is in backoff or gated, the gang is incomplete, or an offer has accepted the unit.
    pub fn check(&self) -> Result<(), AcceptRefusal> {
        if self.is_launched.get() {
            return Err(RefusalCause::TaskNotPending
                .because(format!("task {} is launched already", self.name())));
        }
        self.blocked.clone().map_or(Ok(()), Err)
    }

    /// Creates an object if and only if the unit is launched in this round.
    ///
    /// A Reservation or Volume takes its resources from the offer of the first task, and gets its agent and
    /// pool. That task uses the Reservation, and so does a Volume if it has `disk`.
    ///
    /// The Reservation is kept for that task whenever it waits to restart. Set its `spec.task` to keep other
    /// tasks out at all times.
    ///
    /// Such a launch needs an offer. If the best agent is not offered, `best_fit` asks for it, and fails in this round.
    pub fn create(&mut self, object: impl Into<FrameworkObject>) {
        self.changes.create(object.into(), &self.tasks);
        self.request_offers();
    }

    /// Deletes an object that the round shows, if and only if the unit is launched in this round.
    pub fn delete<K: Resource<DynamicType = ()>>(&mut self, object: &K) {
        self.changes.0.extend(RoundChange::deletion(object));
        self.request_offers();
    }

    /// Whether only an accept can launch it. A choice names a task that exists, and writes nothing else.
    pub(crate) fn needs_offer(&self) -> bool {
        !self.changes.0.is_empty() || self.tasks[0].metadata.uid.is_none()
    }

    fn request_offers(&self) {
        if let Some(round) = &self.round {
            round.lock().needs_offers = true;
        }
    }

    /// Launches the unit on the offers that the built-in scheduler would choose: by reservations, preferences,
    /// recent failures and load. The allocator scores only tasks that exist, so a [new](Self::new) one goes to the
    /// offer of which it takes the smallest share.
    ///
    /// # Errors
    /// The refusal of the last offer. No offer has changed.
    pub fn best_fit(&self, offers: &mut [AgentOffer]) -> Result<(), AcceptRefusal> {
        self.best_fit_by(offers, |_, _| Some(0.0))
    }

    /// Like [`Self::best_fit`], but each task goes to the offer with the highest `score`, and the built-in score
    /// breaks ties. `None` excludes an offer. `score` sees only offers that fit, and may see one several times.
    ///
    /// # Errors
    /// As for `best_fit`.
    pub fn best_fit_by(
        &self,
        offers: &mut [AgentOffer],
        mut score: impl FnMut(&Task, &AgentOffer) -> Option<f64>,
    ) -> Result<(), AcceptRefusal> {
        OfferSearch::new(self, offers, &mut score).launch()
    }

    /// Launches the unit on the first offer that it fits. If there is none, it tries each reserved offer
    /// together with another of its agent. Failing that, if a gang may use several agents,
    /// each task goes to the first offer that it fits.
    ///
    /// # Errors
    /// The refusal of the last offer. No offer has changed.
    pub fn first_fit(&self, offers: &mut [AgentOffer]) -> Result<(), AcceptRefusal> {
        self.check()?;
        // A refusal is costly to describe, so skip the offers that are too small, except the last.
        let needed = self.resources().without_ports();
        let count = offers.len();
        let all = offers.iter_mut().enumerate();
        let tried = all.filter(|(at, offer)| offer.free.contains(&needed) || at + 1 == count);
        match first_success(tried.map(|(_, offer)| offer.accept(self))) {
            Err(_) if self.combine(offers) => Ok(()),
            Err(_) if self.tasks.len() > 1 && self.colocation.is_none() => self.spread(offers),
            accepted => accepted,
        }
    }

    pub(crate) fn check_agent(&self, offered: &str) -> Result<(), AcceptRefusal> {
        match &self.colocation {
            Some(GangColocation {
                gang,
                agent: Some(own),
            }) if own != offered => Err(gang.needs_one_agent()),
            Some(_) | None => Ok(()),
        }
    }

    fn combine(&self, offers: &mut [AgentOffer]) -> bool {
        (0..offers.len()).any(|first| {
            offers[first].spec().reservation.is_some()
                && (0..offers.len()).any(|second| {
                    let pair = offers.get_disjoint_mut([first, second]);
                    pair.is_ok_and(|[own, other]| own.accept_with(other, self).is_ok())
                })
        })
    }

    fn spread(&self, offers: &mut [AgentOffer]) -> Result<(), AcceptRefusal> {
        // The search does not move the offers, so an address identifies one.
        let mut positions = BTreeMap::new();
        for (position, offer) in (0..).zip(&*offers) {
            positions.insert(std::ptr::from_ref(offer), f64::from(position));
        }
        self.best_fit_by(offers, |_, offer| {
            Some(-*positions.get(&std::ptr::from_ref(offer))?)
        })
    }

    /// Returns the changes that go with the launch of this task.
    pub(crate) fn changes_of(&self, task: &Task) -> Option<&LaunchChanges> {
        (!self.changes.0.is_empty() && std::ptr::eq(task, &*self.tasks[0])).then_some(&self.changes)
    }
}

fn first_success<T>(
    attempts: impl Iterator<Item = Result<T, AcceptRefusal>>,
) -> Result<T, AcceptRefusal> {
    let mut last = None;
    for attempt in attempts {
        match attempt {
            Ok(value) => return Ok(value),
            Err(refusal) => last = Some(refusal),
        }
    }
    Err(last.unwrap_or_else(no_offer))
}
