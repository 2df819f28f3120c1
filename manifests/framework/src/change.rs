//! `RoundChange`: an object that a scheduler creates or deletes, alone or with a launch.

use kube::{Resource, ResourceExt};
use manifests::bundle::{TransactionOperation, TransactionVerb};
use manifests::kinds::{
    Conversion, Framework, OfferSpec, Reservation, Task, TaskGroup, VolumeObject,
};
use manifests::resources::{DISK, Resources};
use serde_json::json;

use crate::request::operation;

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
    /// Returns the name and the resources of each new reservation.
    pub(crate) fn reservations(&self) -> impl Iterator<Item = (String, Resources)> {
        self.0.iter().filter_map(|change| {
            let RoundChange::Create(FrameworkObject::Reservation(it)) = change else {
                return None;
            };
            Some((it.name_any(), it.spec.resources.exact().unwrap_or_default()))
        })
    }

    /// Returns what the launch takes from its offer. The task and the volumes lie within the reservations.
    pub(crate) fn total(&self, mut used: Resources) -> Resources {
        for change in &self.0 {
            if let RoundChange::Create(FrameworkObject::Volume(it)) = change {
                used = used.saturating_add(&Resources::new([(DISK, it.requested_size())]));
            }
        }
        let reserved = self
            .reservations()
            .fold(Resources::default(), |sum, (_, own)| {
                sum.saturating_add(&own)
            });
        Resources::max(&used, &reserved)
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

fn set_if_empty(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
    }
}
