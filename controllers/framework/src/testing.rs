//! Tests a scheduler without a cluster.
//!
//! ```
//! use stoa_framework::testing::{RoundBuilder, RoundOutcome};
//!
//! let builder = RoundBuilder::new()
//!     .offer("a1", "{resources: {cpus: 8}}")
//!     .offer("a2", "{resources: {cpus: 2}, attributes: {disk: ssd}}")
//!     .task("db", "{spec: {resources: {cpus: 1}}}");
//! let mut round = builder.build();
//! for unit in &round.pending {
//!     unit.best_fit_by(&mut round.offers, |_, offer| offer.attribute("disk").map(|_| 1.0))?;
//! }
//! assert_eq!(RoundOutcome::of(round).launched["db"], "a2");
//! # Ok::<(), stoa_framework::AcceptRefusal>(())
//! ```

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_client::ListWatchUpdate::Item;
use stoa_manifests::kinds::{Framework, FrameworkSpec, Offer, Reservation, Task, TaskGroup};
use stoa_manifests::resources::ResourceList;
use stoa_manifests::{codec, decode};

use crate::change::RoundChange;
use crate::session::DriverSession;
use crate::{FrameworkObject, FrameworkScheduler, Round, WatchableObject};

/// The name of the namespace, the framework and its pool.
const DEFAULT: &str = "default";

/// Makes a [`Round`] of the framework `default/default`.
///
/// It has no allocator, so only the rules that an offer shows apply: resources, ports, constraints, backoff and gangs.
/// The methods take YAML or JSON, without `apiVersion`, `kind`, framework and pool, and **panic** if it is invalid.
#[derive(Debug)]
#[must_use]
pub struct RoundBuilder {
    session: DriverSession,
    offer_count: usize,
    now: Timestamp,
}

/// What a scheduler has decided in a round.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RoundOutcome {
    /// The agent of each launched task.
    pub launched: BTreeMap<String, String>,
    /// The reason of each waiting task.
    pub waiting: BTreeMap<String, String>,
    /// The new objects, among them the tasks that their launch creates.
    pub created: Vec<FrameworkObject>,
    /// The deleted objects, such as `volumes/data-0`.
    pub deleted: BTreeSet<String>,
    /// The tasks that [`Round::choose`] has made wait, each with its agent; or with `None`, whose choice is withdrawn.
    pub choices: BTreeMap<String, Option<String>>,
    /// The killed tasks.
    pub killed: BTreeSet<String>,
    /// The preemption costs that it has changed, by task.
    pub preemption_costs: BTreeMap<String, i32>,
    /// The agents of the offers that were declined at once.
    pub declined: BTreeSet<String>,
    /// Whether the scheduler has requested offers.
    pub wants_offers: bool,
    /// Whether it has finished.
    pub is_finished: bool,
}

impl Default for RoundBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl RoundBuilder {
    /// Starts without objects, at the Unix epoch.
    pub fn new() -> Self {
        let framework = Framework::new(DEFAULT, FrameworkSpec::default());
        Self {
            session: DriverSession::new(&framework),
            offer_count: 0,
            now: Timestamp::default(),
        }
    }

    /// Sets [`Round::now`].
    pub const fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// Adds an offer of the agent, with this `spec`.
    pub fn offer(mut self, agent: &str, spec: &str) -> Self {
        self.offer_count += 1;
        let mut spec = parse(spec);
        spec["agent"] = agent.into();
        let offer: Offer = complete(
            &format!("offer-{}", self.offer_count),
            json!({"spec": spec}),
            &["framework", "pool"],
        );
        check_resources(&offer.spec.resources);
        self.session.on_offer(&Item(stored(offer)));
        self
    }

    /// Adds a Task. It is pending, unless its `status` says otherwise.
    pub fn task(self, name: &str, manifest: &str) -> Self {
        self.object(complete::<Task>(name, parse(manifest), &["framework"]))
    }

    /// Adds a TaskGroup and its pending tasks.
    pub fn group(self, name: &str, manifest: &str) -> Self {
        self.object(complete::<TaskGroup>(name, parse(manifest), &["framework"]))
    }

    fn with_group(mut self, mut group: TaskGroup) -> Self {
        let name = group.name_any();
        if group.spec.framework.is_empty() {
            DEFAULT.clone_into(&mut group.spec.framework);
        }
        for member in &group.spec.tasks {
            let mut task = Task::new(&format!("{name}-{}", member.name), member.spec.clone());
            task.spec.group = Some(name.clone());
            self = self.object(task);
        }
        self.session.on_group(&Item(stored(group)));
        self
    }

    /// Adds a Volume.
    pub fn volume(self, name: &str, manifest: &str) -> Self {
        self.object(FrameworkObject::Volume(complete(
            name,
            parse(manifest),
            &["pool"],
        )))
    }

    /// Adds a Reservation.
    pub fn reservation(self, name: &str, manifest: &str) -> Self {
        self.object(complete::<Reservation>(name, parse(manifest), &["pool"]))
    }

    /// Adds or replaces an object of a kind that the driver would [watch](crate::Driver::watch).
    pub fn watched<K: WatchableObject>(mut self, name: &str, manifest: &str) -> Self {
        let object: K = complete(name, parse(manifest), &[]);
        self.session.insert_watched(stored(object));
        self
    }

    /// Adds or replaces an object, such as one that an earlier round has created. A TaskGroup comes with its
    /// pending tasks.
    pub fn object(mut self, object: impl Into<FrameworkObject>) -> Self {
        struct NoScheduler;
        impl FrameworkScheduler for NoScheduler {
            fn schedule(&mut self, _: &mut Round<'_>) {}
        }
        match object.into() {
            FrameworkObject::Task(it) => {
                check_resources(&it.spec.resources);
                self.session.on_task(&Item(stored(*it)), &mut NoScheduler);
            }
            FrameworkObject::Group(it) => return self.with_group(*it),
            FrameworkObject::Volume(it) => self.session.on_volume(&Item(stored(*it))),
            FrameworkObject::Reservation(it) => self.session.on_reservation(&Item(stored(*it))),
        }
        self
    }

    /// Returns the round.
    #[must_use]
    pub fn build(&self) -> Round<'_> {
        self.session.unscored_round(self.now)
    }

    /// Calls the scheduler as an instance does that has become active: `on_update` for every task, and then `schedule`.
    pub fn run(&self, scheduler: &mut dyn FrameworkScheduler) -> RoundOutcome {
        let mut round = self.build();
        round.tasks().for_each(|task| scheduler.on_update(task));
        scheduler.schedule(&mut round);
        RoundOutcome::of(round)
    }
}

impl RoundOutcome {
    /// Returns the decisions of a round.
    #[must_use]
    pub fn of(round: Round<'_>) -> Self {
        let decisions = round.decisions;
        let mut changes = decisions.changes;
        let mut outcome = Self {
            waiting: decisions.waits.into_inner(),
            choices: decisions.choices.into_inner(),
            killed: decisions.killed,
            preemption_costs: decisions.preemption_costs,
            wants_offers: decisions.wants_offers,
            is_finished: decisions.is_finished,
            ..Self::default()
        };
        for offer in round.offers.into_iter().filter(|it| !it.names.is_empty()) {
            let agent = offer.spec().agent.clone();
            outcome
                .declined
                .extend(offer.declined_for.map(|_| agent.clone()));
            for launch in offer.launches {
                outcome
                    .launched
                    .insert(launch.task.name_any(), agent.clone());
                changes.extend(launch.changes.0);
                if launch.task.uid().is_none() {
                    changes.push(RoundChange::Create(Task::clone(&launch.task).into()));
                }
            }
        }
        for (name, spec) in decisions.reservations {
            match spec {
                Some(spec) => outcome.created.push(Reservation::new(&name, spec).into()),
                None => _ = outcome.deleted.insert(format!("reservations/{name}")),
            }
        }
        for change in changes {
            match change {
                RoundChange::Create(object) => outcome.created.push(object),
                RoundChange::Delete(it) => {
                    _ = outcome
                        .deleted
                        .insert(format!("{}/{}", it.target.resource, it.target.name))
                }
            }
        }
        outcome
    }
}

fn parse(text: &str) -> Value {
    decode::parse_value(text.as_bytes())
        .unwrap_or_else(|error| panic!("cannot parse {text:?}: {error}"))
}

/// Sets the name, and these fields of the spec unless it has them.
fn complete<K: DeserializeOwned>(name: &str, mut object: Value, fields: &[&str]) -> K {
    object["metadata"]["name"] = name.into();
    for field in fields {
        if object["spec"][field].is_null() {
            object["spec"][field] = DEFAULT.into();
        }
    }
    codec::from_value(&object).unwrap_or_else(|error| panic!("{name} is invalid: {error}"))
}

fn check_resources(list: &ResourceList) {
    list.exact().expect("the resources are valid");
}

fn stored<K: Resource>(mut object: K) -> K {
    let metadata = object.meta_mut();
    metadata.namespace = Some(DEFAULT.to_owned());
    metadata.uid.clone_from(&metadata.name);
    object
}
