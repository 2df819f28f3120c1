//! `Round`: what a scheduler sees and decides in one call.

mod objects;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kube::{Resource, ResourceExt};
use stoa_manifests::kinds::{Reservation, ReservationSpec, Task, VolumeObject};

use crate::cache::FrameworkCache;
use crate::change::RoundChange;
use crate::{AcceptRefusal, AgentOffer, FrameworkObject, RefusalCause, TaskUnit};

/// The state of a framework. Decisions are sent when [`crate::FrameworkScheduler::schedule`] returns.
#[derive(Debug)]
pub struct Round<'a> {
    /// The agents on which pending tasks can run, and the outstanding offers. They may be reordered.
    pub offers: Vec<AgentOffer>,
    /// The pending tasks, in the order of the pool's queue. Those that cannot start yet come last, and fit no offer.
    pub pending: Vec<TaskUnit>,
    pub(crate) cache: &'a FrameworkCache,
    pub(crate) decisions: RoundDecisions,
    pub(crate) now: Timestamp,
}

/// What a scheduler has decided apart from offers.
#[derive(Debug, Default)]
pub(crate) struct RoundDecisions {
    /// `None` deletes the reservation.
    pub(crate) reservations: BTreeMap<String, Option<ReservationSpec>>,
    pub(crate) killed: BTreeSet<String>,
    pub(crate) changes: Vec<RoundChange>,
    /// By task, those that differ from the stored ones.
    pub(crate) preemption_costs: BTreeMap<String, i32>,
    /// The reason of each waiting task.
    pub(crate) waits: RefCell<BTreeMap<String, String>>,
    /// By task, the agent for which it is to wait. `None` withdraws its choice.
    pub(crate) choices: RefCell<BTreeMap<String, Option<String>>>,
    pub(crate) wants_offers: bool,
    pub(crate) is_finished: bool,
}

impl<'a> Round<'a> {
    /// Returns the time of the round. Use it instead of a clock, so that the scheduler also works in a simulation.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns all tasks of the framework.
    pub fn tasks(&self) -> impl Iterator<Item = &'a Task> + use<'a> {
        self.cache.tasks.records().values().map(AsRef::as_ref)
    }

    /// Returns one task of the framework.
    #[must_use]
    pub fn task(&self, name: &str) -> Option<&'a Task> {
        self.cache.tasks.records().get(name).map(AsRef::as_ref)
    }

    /// Returns a reservation of the framework's namespace. Its status lists its agents.
    #[must_use]
    pub fn reservation(&self, name: &str) -> Option<&'a Reservation> {
        self.cache.reservations.records().get(name)
    }

    /// Returns all reservations of the framework's namespace.
    pub fn reservations(&self) -> impl Iterator<Item = &'a Reservation> + use<'a> {
        self.cache.reservations.records().values()
    }

    /// Returns a Volume of the framework's namespace.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&'a VolumeObject> {
        self.cache.volumes.records().get(name)
    }

    /// Returns all Volumes of the framework's namespace.
    pub fn volumes(&self) -> impl Iterator<Item = &'a VolumeObject> + use<'a> {
        self.cache.volumes.records().values()
    }

    /// Creates a Task, TaskGroup, Volume or Reservation, unless it exists. Its framework and pool default to the
    /// scheduler's. [`TaskUnit::create`] does it atomically with a launch.
    pub fn create(&mut self, object: impl Into<FrameworkObject>) {
        let object = object.into();
        let name = object.name();
        let exists = match object {
            FrameworkObject::Task(_) => self.task(&name).is_some(),
            FrameworkObject::Group(_) => self.group(&name).is_some(),
            FrameworkObject::Volume(_) => self.volume(&name).is_some(),
            FrameworkObject::Reservation(_) => self.reservation(&name).is_some(),
        };
        if !exists {
            self.decisions.changes.push(RoundChange::Create(object));
        }
    }

    /// Deletes an object that the round shows. Later rounds show it until its agent has stopped or removed it.
    pub fn delete<K: Resource<DynamicType = ()>>(&mut self, object: &K) {
        self.decisions.changes.extend(RoundChange::deletion(object));
    }

    /// Says why a unit is not launched. `stoa why` shows it for as long as every round repeats it.
    pub fn wait(&self, unit: &TaskUnit, reason: impl Into<String>) {
        let reason = reason.into();
        let reasons = unit.tasks().map(|task| (task.name_any(), reason.clone()));
        self.decisions.waits.borrow_mut().extend(reasons);
    }

    /// Makes the unit wait in the queue for this agent, even if it is full. The unit may preempt there as a
    /// built-in one would. It stays pending until it is bound, and keeps the choice until it is
    /// [withdrawn](Self::withdraw) or the unit is launched elsewhere.
    ///
    /// # Errors
    /// The unit cannot start yet, is new, or creates or deletes objects.
    pub fn choose(&self, unit: &TaskUnit, agent: &str) -> Result<(), AcceptRefusal> {
        self.choose_each(unit, |_| agent.to_owned())
    }

    /// Like [`Self::choose`], with an agent for each task of a gang.
    ///
    /// # Errors
    /// As for [`Self::choose`].
    pub fn choose_each(
        &self,
        unit: &TaskUnit,
        agent_of: impl Fn(&Task) -> String,
    ) -> Result<(), AcceptRefusal> {
        unit.check()?;
        if unit.needs_offer() {
            return Err(RefusalCause::Invalid
                .because("a launch that creates or deletes objects needs an offer"));
        }
        let mut choices = Vec::new();
        for task in unit.tasks() {
            let agent = agent_of(task);
            unit.check_agent(&agent)?;
            choices.push((task.name_any(), Some(agent)));
        }
        unit.is_launched.set(true);
        self.decisions.choices.borrow_mut().extend(choices);
        Ok(())
    }

    /// Withdraws the unit's [choice](TaskUnit::choice), unless it is bound first.
    pub fn withdraw(&self, unit: &TaskUnit) {
        let choices = unit.tasks().map(|task| (task.name_any(), None));
        self.decisions.choices.borrow_mut().extend(choices);
    }

    /// Creates or updates a reservation. Its resources then come in offers that name it. It is
    /// deleted with the Framework.
    pub fn reserve(&mut self, name: &str, spec: ReservationSpec) {
        self.decisions
            .reservations
            .insert(name.to_owned(), Some(spec));
    }

    /// Deletes a reservation, if it exists.
    pub fn unreserve(&mut self, name: &str) {
        self.decisions.reservations.insert(name.to_owned(), None);
    }

    /// Stops a task permanently, if it exists. A Pod is deleted.
    pub fn kill(&mut self, name: &str) {
        self.decisions.killed.insert(name.to_owned());
    }

    /// Requests offers, which pending tasks do not need. Call it in every round in which the scheduler has
    /// [new tasks](TaskUnit::new) to launch.
    pub const fn request_offers(&mut self) {
        self.decisions.wants_offers = true;
    }

    /// Ends [`crate::Driver::run`] after this round. Tasks keep running.
    pub const fn finish(&mut self) {
        self.decisions.is_finished = true;
    }
}
