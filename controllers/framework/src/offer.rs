//! `AgentOffer`: the resources of one agent that a scheduler may use, and its response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;
use stoa_manifests::accept::{POOL_ANNOTATION, check_offer, check_pool, check_reservation};
use stoa_manifests::kinds::{Maintenance, Offer, OfferSpec, Task};
use stoa_manifests::ports;
use stoa_manifests::resources::{Ranges, Resources};

use crate::change::LaunchChanges;
use crate::scores::{CountedLaunch, RoundScores};
use crate::unit::RoundActivity;
use crate::{AcceptRefusal, RefusalCause, TaskUnit};

/// An offer takes no further unit once it has this many tasks, so that its accept fits in a transaction.
const TASKS_MAX: usize = 256;

/// What the scheduler can use of one agent, pool and reservation: the outstanding offers, and for pending
/// tasks also free capacity and the unused offers of other frameworks.
///
/// ```
/// use stoa_framework::kinds::{Offer, OfferSpec, Task, TaskSpec};
/// use stoa_framework::{AgentOffer, RefusalCause, TaskUnit};
///
/// let mut offered = OfferSpec::default();
/// offered.resources.insert("cpus", "3");
/// let mut offer = AgentOffer::new(&Offer::new("offer", offered), Default::default());
///
/// let mut spec = TaskSpec::default();
/// spec.resources.insert("cpus", "2");
/// let [first, second] = ["a", "b"].map(|name| TaskUnit::new(Task::new(name, spec.clone())));
///
/// assert!(offer.fits(&second));
/// offer.accept(&first).unwrap();
/// assert_eq!(offer.accept(&second).unwrap_err().cause, RefusalCause::InsufficientResources);
/// ```
#[derive(Debug)]
pub struct AgentOffer {
    spec: OfferSpec,
    /// What constraints match.
    attributes: BTreeMap<String, String>,
    namespace: String,
    now: Timestamp,
    /// The names of the Offers, if it has any.
    pub(crate) names: Vec<String>,
    pub(crate) free: Resources,
    /// Set if it has more than its Offers: what the accepted tasks leave of those. Other tasks are chosen.
    offered: Option<Resources>,
    pub(crate) load: Option<f64>,
    pub(crate) launches: Vec<PlannedLaunch>,
    pub(crate) scores: Arc<RoundScores>,
    pub(crate) round: Arc<RoundActivity>,
    /// Whether it has only a part of some gang.
    pub(crate) is_joint: bool,
    pub(crate) declined_for: Option<Duration>,
    /// What the server has lately refused on this agent, by the task's name.
    pub(crate) refused: BTreeMap<String, AcceptRefusal>,
}

/// A task of an accept, or one whose agent is chosen.
#[derive(Debug)]
pub(crate) struct PlannedLaunch {
    pub(crate) task: Arc<Task>,
    /// The first task of its unit, whose address identifies that.
    pub(crate) unit: Arc<Task>,
    pub(crate) changes: LaunchChanges,
    pub(crate) is_chosen: bool,
}

impl AgentOffer {
    /// Wraps an Offer. The driver does that, so only a scheduler's own tests need this.
    #[must_use]
    pub fn new(offer: &Offer, now: Timestamp) -> Self {
        let namespace = offer.namespace().unwrap_or_default();
        Self {
            names: vec![offer.name_any()],
            offered: None,
            ..Self::of_capacity(offer.spec.clone(), namespace, now)
        }
    }

    /// Wraps free capacity that can be chosen.
    pub(crate) fn of_capacity(spec: OfferSpec, namespace: String, now: Timestamp) -> Self {
        let mut attributes = spec.labels.clone();
        attributes.extend(spec.attributes.clone());
        Self {
            free: spec.resources.exact().unwrap_or_default(),
            spec,
            attributes,
            now,
            names: Vec::new(),
            offered: Some(Resources::default()),
            load: None,
            launches: Vec::new(),
            scores: Arc::default(),
            round: Arc::default(),
            namespace,
            is_joint: false,
            declined_for: None,
            refused: BTreeMap::new(),
        }
    }

    /// Adds the free capacity beside its Offers. `capacity` includes those.
    pub(crate) fn enlarge(&mut self, capacity: &OfferSpec) {
        let all = capacity.resources.exact().unwrap_or_default();
        if all != self.free && all.contains(&self.free) {
            self.offered = Some(std::mem::replace(&mut self.free, all));
            self.spec.resources = capacity.resources.clone();
        }
    }

    /// Returns the agent, its attributes, the pool and the reservation.
    #[must_use]
    pub const fn spec(&self) -> &OfferSpec {
        &self.spec
    }

    /// Returns an attribute of the agent, or a label of its Node.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(String::as_str)
    }

    /// Returns the largest fraction of any of the agent's resources that the tasks and reservations of all
    /// frameworks have requested, from 0 to 1, as the round began. It is `None` in a round without scores.
    #[must_use]
    pub const fn load(&self) -> Option<f64> {
        self.load
    }

    /// Returns the host ports that the accepted tasks leave.
    #[must_use]
    pub fn ports(&self) -> &Ranges {
        self.free.ports()
    }

    /// Returns the agent's next maintenance window, or the time of the next reservation that is planned on it.
    #[must_use]
    pub const fn maintenance(&self) -> Option<&Maintenance> {
        self.spec.maintenance.as_ref()
    }

    /// Returns the tasks that this round has launched with the offer.
    pub fn launched(&self) -> impl Iterator<Item = &Task> {
        self.launches.iter().map(|it| &*it.task)
    }

    /// Returns the resources that the accepted tasks leave.
    #[must_use]
    pub const fn free(&self) -> &Resources {
        &self.free
    }

    /// Returns true if [`Self::accept`] would succeed.
    #[must_use]
    pub fn fits(&self, unit: &TaskUnit) -> bool {
        self.free_after(&self.free, unit).is_ok()
    }

    /// Launches all tasks of a unit on this agent. It can be called for several units.
    ///
    /// # Errors
    /// The rule by which the server would refuse it. Only the server knows storage, other tasks, quotas and policies,
    /// and what has changed since the offer: see [`crate::FrameworkScheduler::on_refusal`].
    pub fn accept(&mut self, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
        self.free = self.free_after(&self.free, unit)?;
        unit.tasks.iter().for_each(|task| self.push(task, unit));
        unit.is_launched.set(true);
        Ok(())
    }

    /// Returns the offered resources at once. They are not offered again for this time, unless another
    /// task becomes ready to start. Pending tasks can still be launched on the agent in later rounds.
    pub const fn decline(&mut self, refuse: Duration) {
        self.declined_for = Some(refuse);
    }

    pub(crate) fn merge(&mut self, other: &Offer) {
        self.names.push(other.name_any());
        self.free = self
            .free
            .saturating_add(&other.spec.resources.exact().unwrap_or_default());
        self.spec.resources = self.free.to_list();
    }

    /// Like [`Self::accept`], with the resources of another offer of the agent too, such as the unreserved
    /// ones beside a reservation. The other offer is then empty.
    ///
    /// # Errors
    /// As for `accept`; or the offers differ in their agent, pool or kind of CPUs.
    pub fn accept_with(&mut self, other: &mut Self, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
        if !self.may_absorb(other) {
            return Err(RefusalCause::Invalid.because("the offers cannot be combined"));
        }
        if other.spec.reservation.is_some() {
            unit.tasks()
                .try_for_each(|task| other.check_source(task, unit))?;
        }
        self.free_after(&self.free.saturating_add(&other.free), unit)?;
        self.absorb(other);
        self.accept(unit)
    }

    pub(crate) fn may_absorb(&self, other: &Self) -> bool {
        let [own, theirs] = [&self.spec, &other.spec].map(|it| (&it.agent, &it.pool, it.revocable));
        own == theirs
            && other.declined_for.is_none()
            && self.offered.is_some() == other.offered.is_some()
    }

    /// Takes over the other offer's resources and launches.
    pub(crate) fn absorb(&mut self, other: &mut Self) {
        self.free = self.free.saturating_add(&std::mem::take(&mut other.free));
        if let Some((own, theirs)) = self.offered.as_mut().zip(other.offered.as_mut()) {
            *own = own.saturating_add(&std::mem::take(theirs));
        }
        self.names.append(&mut other.names);
        self.launches.append(&mut other.launches);
        self.is_joint |= other.is_joint;
        other.decline(Duration::ZERO);
    }

    /// Records a launch whose resources are taken already.
    pub(crate) fn push(&mut self, task: &Arc<Task>, unit: &TaskUnit) {
        let is_chosen = self.would_choose(task, unit);
        self.scores.add(self.counted(task));
        if let Some(left) = self.offered_after(task, unit) {
            self.offered = Some(left);
        }
        let changes = unit
            .changes_of(task)
            .map(|it| it.on(&self.spec, &self.namespace));
        self.launches.push(PlannedLaunch {
            task: Arc::clone(task),
            unit: Arc::clone(&unit.tasks[0]),
            changes: changes.unwrap_or_default(),
            is_chosen,
        });
    }

    /// Describes the launch of the task as the next one.
    pub(crate) const fn counted<'a>(&'a self, task: &'a Task) -> CountedLaunch<'a> {
        CountedLaunch {
            task,
            offer: &self.spec,
        }
    }

    /// Whether the task's launch would be a choice, because the Offers do not cover it.
    pub(crate) fn would_choose(&self, task: &Task, unit: &TaskUnit) -> bool {
        self.offered.is_some() && self.offered_after(task, unit).is_none()
    }

    /// If it has more than its Offers, and those cover the task, returns what that leaves of them.
    fn offered_after(&self, task: &Task, unit: &TaskUnit) -> Option<Resources> {
        if self.names.is_empty() {
            return None;
        }
        let offered = self.offered.as_ref()?;
        let requested = task.spec.resources.exact().ok()?;
        let taken = ports::allocate(&task.spec, requested, offered, &unit.fixed_ports).ok()?;
        Some(offered.saturating_sub(&taken.resources))
    }

    fn free_after(&self, free: &Resources, unit: &TaskUnit) -> Result<Resources, AcceptRefusal> {
        unit.check()?;
        unit.check_agent(&self.spec.agent)?;
        self.check_offered(unit)?;
        let mut tasks = unit.tasks();
        tasks.try_fold(free.clone(), |free, task| self.take(&free, task, unit))
    }

    /// Checks that it consists of Offers alone, if only an accept can launch the unit.
    pub(crate) fn check_offered(&self, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
        if !unit.needs_offer() {
            return Ok(());
        }
        self.round.lock().needs_offers = true;
        if self.offered.is_none() {
            return Ok(());
        }
        Err(RefusalCause::InsufficientResources.because(format!(
            "a launch that creates or deletes objects waits for an offer of agent {}",
            self.spec.agent
        )))
    }

    /// Returns what one task of a unit leaves of `free`.
    pub(crate) fn take(
        &self,
        free: &Resources,
        task: &Task,
        unit: &TaskUnit,
    ) -> Result<Resources, AcceptRefusal> {
        if self.declined_for.is_some() {
            return Err(RefusalCause::OfferEnded.because("the offer is declined"));
        }
        if self.launches.len() >= TASKS_MAX {
            return Err(RefusalCause::InsufficientResources
                .because(format!("the offer has {TASKS_MAX} tasks already")));
        }
        let requested = task.spec.resources.exact();
        let requested = requested.map_err(|all| resource_refusal(RefusalCause::Invalid, &all))?;
        // Only the server knows whether a fixed port outside the offer is free.
        let mut usable = free.clone();
        if !unit.fixed_ports.is_empty() {
            let offered = self.spec.resources.exact().unwrap_or_default();
            let known = offered
                .ports()
                .union(&ports::fixed_ports(self.launched().map(|it| &it.spec)));
            usable.set_ports(free.ports().union(&unit.fixed_ports.difference(&known)));
        }
        let taken = ports::allocate(&task.spec, requested, &usable, &unit.fixed_ports)
            .map_err(|all| resource_refusal(RefusalCause::InsufficientResources, &all))?;
        self.check_suits(task, unit)?;
        if self.would_choose(task, unit) && !unit.needs_offer() {
            self.scores.check_choice(task, &self.spec)?;
        }
        self.scores.check_headroom(task, &self.spec)?;
        let Some(changes) = unit.changes_of(task) else {
            return Ok(free.saturating_sub(&taken.resources));
        };
        if self.spec.revocable
            || self.spec.reservation.is_some() && changes.reservations().next().is_some()
        {
            return Err(RefusalCause::AgentUnsuitable.because(
                "the new objects need resources that are neither reserved nor revocable",
            ));
        }
        let total = changes.total(&self.namespace, task, taken.resources);
        total
            .fits_in(&usable)
            .map_err(|all| AcceptRefusal::shortfall(&all))?;
        Ok(free.saturating_sub(&total))
    }

    /// Checks that the task may use the offer's reservation, or its unreserved resources.
    fn check_source(&self, task: &Task, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
        let namespace = &self.namespace;
        let changes = unit.changes_of(task);
        if changes.is_some_and(|new| new.reservations_for(namespace, task).next().is_some()) {
            // The launch turns the resources into a reservation that the task may use.
            return Ok(());
        }
        let name = task.metadata.name.as_deref().unwrap_or_default();
        check_reservation(&self.spec, (namespace, name), &task.spec)
    }

    fn check_suits(&self, task: &Task, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
        self.check_source(task, unit)?;
        check_offer(&self.spec, &self.attributes, &task.spec, self.now)?;
        let pool = task.annotations().get(POOL_ANNOTATION);
        check_pool(&task.spec, pool.map(String::as_str), &self.spec.pool)?;
        self.refused
            .get(&task.name_any())
            .cloned()
            .map_or(Ok(()), Err)
    }
}

fn resource_refusal(cause: RefusalCause, problems: &[impl ToString]) -> AcceptRefusal {
    let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
    cause.because(texts.join("; ")).at("spec.resources")
}
