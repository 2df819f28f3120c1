//! `ResourceChanges`: the net effect of operations on Reservations and Volumes, and the writes that
//! store it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::kinds::{API_VERSION, Reservation, VolumeSpec};
use stoa_manifests::resources::{Milli, Resources};

use super::sum;
use crate::resource::ReservationStack;

#[derive(Clone, Debug, Default, PartialEq)]
struct ReservationChange {
    stack: ReservationStack,
    added: Resources,
    removed: Resources,
}

#[derive(Clone, Debug, PartialEq)]
enum VolumeChange {
    Create(Box<VolumeSpec>),
    Resize(Milli),
    Destroy,
}

/// A write of a Reservation or a Volume.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedWrite {
    /// `Reservation` or `Volume`.
    pub kind: &'static str,
    /// The object's name.
    pub name: String,
    /// Create, Patch or Delete.
    pub verb: TransactionVerb,
    /// The object, or a merge patch.
    pub body: Value,
    /// The resourceVersion from which the write was computed, if it depends on one.
    pub version: Option<String>,
}

/// The net effect of operations, by object name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResourceChanges {
    reservations: BTreeMap<String, ReservationChange>,
    volumes: BTreeMap<String, VolumeChange>,
}

impl ResourceChanges {
    fn reservation(&mut self, name: &str, stack: &ReservationStack) -> &mut ReservationChange {
        let change = self.reservations.entry(name.to_owned()).or_default();
        change.stack.clone_from(stack);
        change
    }

    pub(super) fn grow_reservation(
        &mut self,
        name: &str,
        stack: &ReservationStack,
        by: &Resources,
    ) {
        let change = self.reservation(name, stack);
        change.added = sum(&change.added, &by.saturating_sub(&change.removed));
        change.removed = change.removed.saturating_sub(by);
    }

    pub(super) fn shrink_reservation(
        &mut self,
        name: &str,
        stack: &ReservationStack,
        by: &Resources,
    ) {
        let change = self.reservation(name, stack);
        change.removed = sum(&change.removed, &by.saturating_sub(&change.added));
        change.added = change.added.saturating_sub(by);
    }

    pub(super) fn create_volume(&mut self, name: &str, spec: VolumeSpec) {
        self.volumes
            .insert(name.to_owned(), VolumeChange::Create(spec.into()));
    }

    pub(super) fn resize_volume(&mut self, name: &str, size: Milli) {
        match self.volumes.get_mut(name) {
            Some(VolumeChange::Create(spec)) => spec.size = size.bytes_text(),
            Some(_) | None => {
                _ = self
                    .volumes
                    .insert(name.to_owned(), VolumeChange::Resize(size))
            }
        }
    }

    pub(super) fn destroy_volume(&mut self, name: &str) {
        if !matches!(self.volumes.remove(name), Some(VolumeChange::Create(_))) {
            self.volumes.insert(name.to_owned(), VolumeChange::Destroy);
        }
    }

    pub(super) fn is_destroyed(&self, name: &str) -> bool {
        self.volumes.get(name) == Some(&VolumeChange::Destroy)
    }

    /// Returns the names of the Reservations that [`Self::writes`] needs.
    pub fn reservation_names(&self) -> impl Iterator<Item = &String> {
        self.reservations.keys()
    }

    /// Returns the names of all affected objects.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.reservations.keys().chain(self.volumes.keys())
    }

    /// Returns the writes. `stored` looks up a Reservation by name.
    pub fn writes<'a>(
        &self,
        agent: &str,
        stored: impl Fn(&str) -> Option<&'a Reservation>,
    ) -> Vec<PlannedWrite> {
        let reservations = self.reservations.iter().filter_map(|(name, change)| {
            let stored = stored(name);
            let (verb, body) = change.write(agent, stored)?;
            let version = stored.and_then(|own| own.metadata.resource_version.clone());
            Some(planned("Reservation", name, (verb, body), version))
        });
        let volumes = self.volumes.iter().map(|(name, change)| {
            let write = match change {
                VolumeChange::Create(spec) => (TransactionVerb::Create, json!({"spec": spec})),
                VolumeChange::Resize(size) => (
                    TransactionVerb::Patch,
                    json!({"spec": {"size": size.bytes_text()}}),
                ),
                VolumeChange::Destroy => (TransactionVerb::Delete, Value::Null),
            };
            planned("Volume", name, write, None)
        });
        reservations.chain(volumes).collect()
    }
}

fn planned(
    kind: &'static str,
    name: &str,
    (verb, mut body): (TransactionVerb, Value),
    version: Option<String>,
) -> PlannedWrite {
    if verb == TransactionVerb::Create {
        body["apiVersion"] = API_VERSION.into();
        body["kind"] = kind.into();
        body["metadata"] = json!({"name": name});
    }
    PlannedWrite {
        kind,
        name: name.to_owned(),
        verb,
        body,
        version,
    }
}

impl ReservationChange {
    fn write(&self, agent: &str, stored: Option<&Reservation>) -> Option<(TransactionVerb, Value)> {
        let list = stored.map(|own| &own.spec.resources);
        let before = list.and_then(|list| list.exact().ok()).unwrap_or_default();
        let after = sum(&before.saturating_sub(&self.removed), &self.added);
        if after == before {
            return None;
        }
        if after.is_zero() {
            return Some((TransactionVerb::Delete, Value::Null));
        }
        let mut resources = json!(after.to_list());
        let Some(list) = list else {
            let spec = json!({
                "pool": self.stack.pool(), "count": 1, "resources": resources, "mesos": self.stack,
                "agentSelector": {"matchAttributes": {"agent": agent}},
            });
            return Some((TransactionVerb::Create, json!({"spec": spec})));
        };
        for (name, _) in list.iter() {
            if resources.get(name).is_none() {
                resources[name] = Value::Null;
            }
        }
        Some((
            TransactionVerb::Patch,
            json!({"spec": {"resources": resources}}),
        ))
    }
}
