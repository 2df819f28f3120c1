//! `Round`: what a scheduler sees and decides in one call.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{Reservation, ReservationSpec, Task};

use crate::cache::FrameworkCache;
use crate::{AgentOffer, TaskUnit};

/// The state of a framework. Decisions are sent when [`crate::FrameworkScheduler::schedule`] returns.
#[derive(Debug)]
pub struct Round<'a> {
    /// The outstanding offers, which may be reordered. Those that stay unused for two seconds are declined.
    pub offers: Vec<AgentOffer>,
    /// The pending tasks, oldest first. Those that cannot start yet fit no offer.
    pub pending: Vec<TaskUnit>,
    pub(crate) cache: &'a FrameworkCache,
    pub(crate) decisions: RoundDecisions,
}

/// What a scheduler has decided apart from offers.
#[derive(Debug, Default)]
pub(crate) struct RoundDecisions {
    /// `None` deletes the reservation.
    pub(crate) reservations: BTreeMap<String, Option<ReservationSpec>>,
    pub(crate) killed: BTreeSet<String>,
    pub(crate) wants_offers: bool,
    pub(crate) is_finished: bool,
}

impl<'a> Round<'a> {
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

    /// Requests offers although no task is pending. Call it in every round in which the scheduler has
    /// [new tasks](TaskUnit::new) to launch.
    pub const fn request_offers(&mut self) {
        self.decisions.wants_offers = true;
    }

    /// Ends [`crate::Driver::run`] after this round. Tasks keep running.
    pub const fn finish(&mut self) {
        self.decisions.is_finished = true;
    }
}
