//! `RoundChange`: an object that a scheduler creates or deletes, alone or with a launch.

use std::sync::Arc;

use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::kinds::{
    Conversion, Framework, OfferSpec, Reservation, ReservationSpec, Task, TaskGroup, VolumeObject,
};
use stoa_manifests::resources::{DISK, Milli, Resources};

/// An object that a scheduler can create. Each kind converts with `into`.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum FrameworkObject {
    /// A task, which becomes pending.
    Task(Box<Task>),
    /// A Volume. It outlives the Framework.
    Volume(Box<VolumeObject>),
    /// A reservation. It is deleted with the Framework.
    Reservation(Box<Reservation>),
    /// A gang. Its tasks become pending as one unit, and are preempted together.
    Group(Box<TaskGroup>),
}

#[derive(Clone, Debug)]
pub(crate) enum RoundChange {
    Create(FrameworkObject),
    Delete(TransactionOperation),
}

impl From<Task> for FrameworkObject {
    fn from(task: Task) -> Self {
        Self::Task(task.into())
    }
}

impl From<VolumeObject> for FrameworkObject {
    fn from(volume: VolumeObject) -> Self {
        Self::Volume(volume.into())
    }
}

impl From<Reservation> for FrameworkObject {
    fn from(reservation: Reservation) -> Self {
        Self::Reservation(reservation.into())
    }
}

impl From<TaskGroup> for FrameworkObject {
    fn from(group: TaskGroup) -> Self {
        Self::Group(group.into())
    }
}

impl FrameworkObject {
    /// Returns the object's name.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Task(it) => it.name_any(),
            Self::Volume(it) => it.name_any(),
            Self::Reservation(it) => it.name_any(),
            Self::Group(it) => it.name_any(),
        }
    }

    fn creation(mut self, framework: &Framework) -> TransactionOperation {
        let namespace = framework.namespace().unwrap_or_default();
        let verb = TransactionVerb::Create;
        match &mut self {
            Self::Task(it) => {
                set_if_empty(&mut it.spec.framework, &framework.name_any());
                operation::<Task>(
                    &namespace,
                    it.metadata.name.as_deref().unwrap_or_default(),
                    verb,
                    json!(it),
                )
            }
            Self::Group(it) => {
                set_if_empty(&mut it.spec.framework, &framework.name_any());
                operation::<TaskGroup>(&namespace, &it.name_any(), verb, json!(it))
            }
            Self::Volume(it) => {
                set_if_empty(&mut it.spec.pool, &framework.spec.pool);
                operation::<VolumeObject>(&namespace, &it.name_any(), verb, json!(it))
            }
            Self::Reservation(it) => {
                set_if_empty(&mut it.spec.pool, &framework.spec.pool);
                it.spec.count = it.spec.count.max(1);
                it.spec
                    .framework
                    .get_or_insert_with(|| framework.name_any());
                it.owner_references_mut().extend(framework.owner_ref(&()));
                operation::<Reservation>(&namespace, &it.name_any(), verb, json!(it))
            }
        }
    }
}

impl RoundChange {
    /// Returns `None` if the object is being deleted already. A later object of its name is not deleted.
    pub(crate) fn deletion<K: Resource<DynamicType = ()>>(object: &K) -> Option<Self> {
        let namespace = object.namespace().unwrap_or_default();
        let body = json!({"preconditions": {"uid": object.uid()}});
        let deletion = operation::<K>(
            &namespace,
            &object.name_any(),
            TransactionVerb::Delete,
            body,
        );
        object
            .meta()
            .deletion_timestamp
            .is_none()
            .then_some(Self::Delete(deletion))
    }

    pub(crate) fn operation(&self, framework: &Framework) -> TransactionOperation {
        match self.clone() {
            Self::Create(object) => object.creation(framework),
            Self::Delete(deletion) => deletion,
        }
    }

    /// Returns the entry that lets the new object take its resources from the offer.
    pub(crate) fn conversion(&self) -> Option<Conversion> {
        let (kind, name) = match self {
            Self::Create(FrameworkObject::Volume(it)) => ("Volume", it.name_any()),
            Self::Create(FrameworkObject::Reservation(it)) => ("Reservation", it.name_any()),
            Self::Create(FrameworkObject::Task(_) | FrameworkObject::Group(_))
            | Self::Delete(_) => return None,
        };
        Some(Conversion {
            kind: kind.to_owned(),
            name,
            generation: 0,
        })
    }
}

/// The changes that commit with one launch.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaunchChanges(pub(crate) Vec<RoundChange>);

impl LaunchChanges {
    /// Adds an object that is created with the launch of these tasks.
    pub(crate) fn create(&mut self, mut object: FrameworkObject, tasks: &[Arc<Task>]) {
        if let FrameworkObject::Reservation(reservation) = &mut object {
            set_default_task(&mut reservation.spec, tasks);
        }
        self.0.push(RoundChange::Create(object));
    }

    /// Like [`Self::reservations`], for those that the launched task of this namespace may use.
    pub(crate) fn reservations_for<'a>(
        &'a self,
        namespace: &'a str,
        task: &'a Task,
    ) -> impl Iterator<Item = (String, Resources)> {
        let usable = self.new_reservations().filter(move |reservation| {
            let spec = &reservation.spec;
            let affinity = task.spec.reservation_affinity.as_ref();
            let name = reservation.name_any();
            (spec.task.is_none() || spec.task == task.metadata.name)
                && affinity.is_none_or(|affinity| affinity.allows(namespace, (namespace, &name)))
        });
        usable.map(name_and_resources)
    }

    /// Returns the name and the resources of each new reservation.
    pub(crate) fn reservations(&self) -> impl Iterator<Item = (String, Resources)> {
        self.new_reservations().map(name_and_resources)
    }

    fn new_reservations(&self) -> impl Iterator<Item = &Reservation> {
        self.0.iter().filter_map(|change| {
            let RoundChange::Create(FrameworkObject::Reservation(reservation)) = change else {
                return None;
            };
            Some(&**reservation)
        })
    }

    /// Returns what the launch takes from its offer. The task and the volumes lie within the reservations
    /// that the task may use.
    pub(crate) fn total(&self, namespace: &str, task: &Task, mut used: Resources) -> Resources {
        for change in &self.0 {
            if let RoundChange::Create(FrameworkObject::Volume(it)) = change {
                used = used.saturating_add(&Resources::new([(DISK, it.requested_size())]));
            }
        }
        let add = |sum: Resources, (_, own): (String, Resources)| sum.saturating_add(&own);
        let usable = self.reservations_for(namespace, task);
        let beyond = used.saturating_sub(&usable.fold(Resources::default(), add));
        self.reservations().fold(beyond, add)
    }

    /// Returns the changes with the offer's agent and pool.
    pub(crate) fn on(&self, offer: &OfferSpec, namespace: &str) -> Self {
        let with_disk = self
            .reservations()
            .find(|(_, own)| !own.get(DISK).is_zero());
        let source = with_disk.map(|(name, _)| format!("{namespace}/{name}"));
        let mut all = self.0.clone();
        for change in &mut all {
            match change {
                RoundChange::Create(FrameworkObject::Volume(it)) => {
                    set_if_empty(&mut it.spec.agent, &offer.agent);
                    set_if_empty(&mut it.spec.pool, &offer.pool);
                    let own = it.spec.reservation.take();
                    it.spec.reservation = own
                        .or_else(|| source.clone())
                        .or_else(|| offer.reservation.clone());
                }
                RoundChange::Create(FrameworkObject::Reservation(it)) => {
                    set_if_empty(&mut it.spec.pool, &offer.pool);
                    // Otherwise it would move to another agent during a drain.
                    let selector = &mut it.spec.agent_selector.match_attributes;
                    selector.insert("agent".to_owned(), offer.agent.clone());
                }
                RoundChange::Create(FrameworkObject::Task(_) | FrameworkObject::Group(_))
                | RoundChange::Delete(_) => {}
            }
        }
        // A Volume needs its reservation.
        all.sort_by_key(|it| matches!(it, RoundChange::Create(FrameworkObject::Volume(_))));
        Self(all)
    }
}

/// Gives the reservation to the unit's first task, unless the scheduler has given it to one permanently. A spec
/// that lends may be a copy of an earlier launch's.
///
/// The scheduler may run further tasks in such a reservation, or replace the task by one of
/// another name. So it is kept only while its task waits. If it is also large enough for other members of a gang, it
/// gets no task: they wait whenever the first one does, and the gang could not start again without it.
fn set_default_task(spec: &mut ReservationSpec, tasks: &[Arc<Task>]) {
    let Some(first) = tasks.first() else { return };
    if spec.task.is_some() && !spec.lend {
        return;
    }

    let mut reserved = spec.resources.exact().unwrap_or_default().without_ports();
    reserved.set(DISK, Milli::ZERO);
    let requested = first.spec.resources.exact().unwrap_or_default();
    spec.task = if tasks.len() == 1 || requested.contains(&reserved) {
        first.metadata.name.clone()
    } else {
        None
    };
    spec.lend = spec.task.is_some();
}

fn name_and_resources(reservation: &Reservation) -> (String, Resources) {
    let resources = reservation.spec.resources.exact().unwrap_or_default();
    (reservation.name_any(), resources)
}

fn set_if_empty(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
    }
}

pub(crate) fn operation<K: Resource<DynamicType = ()>>(
    namespace: &str,
    name: &str,
    verb: TransactionVerb,
    body: Value,
) -> TransactionOperation {
    let target = TransactionTarget {
        api_version: K::api_version(&()).into(),
        resource: K::plural(&()).into(),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
    };
    TransactionOperation {
        target,
        subresource: None,
        verb,
        body,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;
    use crate::TaskUnit;
    use crate::testing::{RoundBuilder, RoundOutcome};

    fn task(name: &str, affinity: &Value) -> Task {
        let spec = json!({"resources": {"cpus": "1"}, "reservationAffinity": affinity});
        Task::new(name, from_value(spec).unwrap())
    }

    fn reservation(cpus: &str, task: Option<&str>, lend: bool) -> Reservation {
        let resources = json!({"cpus": cpus, "disk": "1Gi"});
        let spec = json!({"pool": "", "resources": resources, "task": task, "lend": lend});
        Reservation::new("r", from_value(spec).unwrap())
    }

    #[test]
    fn a_reservation_belongs_to_the_task_that_it_is_created_with() {
        for (members, given, expected) in [
            (1, reservation("2", None, false), (Some("t0"), true)),
            (1, reservation("1", Some("old"), true), (Some("t0"), true)),
            (1, reservation("1", Some("db"), false), (Some("db"), false)),
            (2, reservation("1", None, false), (Some("t0"), true)),
            (2, reservation("2", None, false), (None, false)),
        ] {
            let tasks = (0..members).map(|n| Arc::new(task(&format!("t{n}"), &Value::Null)));
            let mut changes = LaunchChanges::default();
            changes.create(given.into(), &Vec::from_iter(tasks));
            let spec = &changes.new_reservations().next().unwrap().spec;
            assert_eq!((spec.task.as_deref(), spec.lend), expected);
        }
    }

    #[test]
    fn a_launch_needs_more_if_its_task_may_not_use_the_new_reservation() {
        let builder = RoundBuilder::new().offer("a1", "{resources: {cpus: 1, disk: 1Gi}}");
        for (affinity, owner, fits) in [
            (json!({"only": "r"}), None, true),
            (json!({"only": "other"}), None, false),
            (json!({"except": ["r"]}), None, false),
            (Value::Null, Some("db"), false),
        ] {
            let mut unit = TaskUnit::new(task("t", &affinity));
            unit.create(reservation("1", owner, false));
            let launch = unit.best_fit(&mut builder.build().offers);
            assert_eq!(launch.is_ok(), fits, "{affinity} {owner:?}: {launch:?}");
        }
    }

    #[test]
    fn a_reserved_offer_goes_only_to_a_task_that_may_use_it() {
        let offer = |more: &str| format!("{{resources: {{cpus: 1}}, {more}}}");
        let spec = |more: &str| format!("{{spec: {}}}", offer(more));
        let builder = RoundBuilder::new()
            .offer("a1", &offer("reservation: default/any"))
            .offer("a2", &offer("reservation: default/own, reservedFor: db"))
            .offer("a3", &offer(""))
            .task("backup", &spec("reservationAffinity: {except: [any]}"))
            .task("cache", &spec("reservationAffinity: {only: missing}"))
            .task("db", &spec(""))
            .task("web", &spec("reservationAffinity: {only: any}"));
        let mut round = builder.build();
        for unit in &round.pending {
            unit.best_fit(&mut round.offers).ok();
        }
        assert_eq!(
            json!(RoundOutcome::of(round).launched),
            json!({"backup": "a3", "db": "a2", "web": "a1"})
        );
    }
}
