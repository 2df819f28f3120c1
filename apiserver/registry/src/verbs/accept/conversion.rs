//! The part of an acceptance that converts offered resources to Reservations and Volumes.
//!
//! Earlier operations of the same transaction write those objects, with the caller's permissions.
//! The offers prove that their resources are free, so they take effect without the controllers.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::kinds::{
    Acceptance, AcceptedTask, Conversion, Framework, GROUP, OfferSpec, Reservation, VolumeObject,
};
use stoa_manifests::resources::{DISK, Milli, Resources};
use stoa_objects::status::StatusCause;
use stoa_objects::{keys, object};

use super::bind::StoredOffer;
use crate::field::field;
use crate::staged_txn::StagedTxn;
use crate::write::ObjectWrite;

/// Maximum unacknowledged operation results of a framework. The oldest are dropped.
const OPERATIONS_MAX: usize = 256;

/// The effect of an acceptance's conversions.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConvertedResources {
    /// The conversions, with their generations.
    pub conversions: Vec<Conversion>,
    /// The disk that volumes have taken from the offers.
    pub taken: Resources,
    /// The disk of offered volumes that were destroyed or shrunk.
    pub freed: Resources,
}

/// Binds the converted Reservations to the offers' agent, and allocates the converted Volumes.
///
/// # Errors
/// An object or a task names resources that the offers do not have.
pub(super) fn apply(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    offer: &StoredOffer,
    additional: &[StoredOffer],
    acceptance: &Acceptance,
    tasks: &[Value],
) -> Result<ConvertedResources, StatusCause> {
    let mut converted = ConvertedResources::default();
    let mut claims = acceptance
        .tasks
        .iter()
        .flat_map(|task| task.reserved.keys())
        .peekable();
    let has_volumes = !offer.spec.volumes.is_empty();
    if acceptance.conversions.is_empty() && claims.peek().is_none() && !has_volumes {
        return Ok(converted);
    }
    if offer.spec.revocable && !acceptance.conversions.is_empty() {
        return Err(StatusCause::forbidden(
            "conversions",
            "a revocable offer cannot be reserved",
        ));
    }
    let offers = std::iter::once(offer)
        .chain(additional)
        .map(|offer| &offer.spec);
    let mut offered = OfferedObjects::new(staged, write, &offers.collect::<Vec<_>>());
    for volume in offered.volumes.clone() {
        let (before, after) = offered.volume_sizes(&volume);
        add_disk(&mut converted.freed, before.saturating_sub(after));
    }
    offered.reservable = sum(&offered.reservable, &converted.freed);
    for (n, conversion) in acceptance.conversions.iter().enumerate() {
        let generation = match conversion.kind.as_str() {
            "Reservation" => offered.bind_reservation(&conversion.name, &acceptance.tasks, tasks),
            "Volume" => offered.allocate_volume(&conversion.name, &mut converted.taken),
            _ => None,
        };
        let generation = generation.ok_or_else(|| {
            let text = "must be a Reservation or Volume that this transaction writes, with the \
                        agent, the pool and resources of the offers";
            StatusCause::invalid(format!("conversions[{n}]"), &json!(conversion.name), text)
        })?;
        converted.conversions.push(Conversion {
            generation,
            ..conversion.clone()
        });
    }
    let disk = converted.taken.get(DISK);
    if disk
        > offered
            .disk
            .checked_add(converted.freed.get(DISK))
            .unwrap_or(Milli::MAX)
    {
        let text = "the volumes need more disk than was offered";
        return Err(StatusCause::invalid_because("conversions", text));
    }
    match claims.find(|source| !offered.sources.contains(*source)) {
        Some(source) => Err(StatusCause::invalid(
            "tasks",
            &json!(source),
            "the offers have no such reservation, or it belongs to another task",
        )),
        None => Ok(converted),
    }
}

/// What the offers allow conversions to use.
struct OfferedObjects<'a> {
    staged: &'a mut StagedTxn,
    namespace: &'a str,
    agent: String,
    pool: String,
    disk: Milli,
    /// The most by which one Reservation may grow.
    reservable: Resources,
    /// The reservations that tasks and volumes may name.
    sources: BTreeSet<String>,
    volumes: BTreeSet<String>,
}

impl<'a> OfferedObjects<'a> {
    fn new(staged: &'a mut StagedTxn, write: &'a ObjectWrite, offers: &[&OfferSpec]) -> Self {
        let first = offers.first().copied().cloned().unwrap_or_default();
        let amounts = offers
            .iter()
            .map(|offer| offer.resources.exact().unwrap_or_default());
        let total = amounts.fold(Resources::default(), |all, amount| sum(&all, &amount));
        let volumes = || offers.iter().flat_map(|offer| &offer.volumes);
        let reserved = offers.iter().flat_map(|offer| &offer.reserved);
        let sources = reserved
            .map(|part| part.reservation.clone())
            .chain(offers.iter().filter_map(|offer| offer.reservation.clone()));
        let of_volumes = volumes().filter_map(|volume| volume.spec.reservation.clone());
        Self {
            staged,
            namespace: write.namespace.as_deref().unwrap_or_default(),
            agent: first.agent,
            pool: first.pool,
            disk: total.get(DISK),
            reservable: total,
            sources: sources.chain(of_volumes).collect(),
            volumes: volumes().map(|volume| volume.name.clone()).collect(),
        }
    }

    /// Returns an object before and after the transaction's writes. Returns `None` if the
    /// transaction does not write it.
    fn written<T: DeserializeOwned>(
        &mut self,
        plural: &str,
        name: &str,
    ) -> Option<(Option<T>, Option<T>)> {
        let key = keys::object(GROUP, plural, Some(self.namespace), name);
        if !self.staged.is_written(&key) {
            return None;
        }
        let before = self
            .staged
            .view()
            .get(&key)
            .map(|item| object::decode(&item));
        let after = self.staged.read(&key);
        let parse = |value: &Value| stoa_manifests::codec::from_value(value).ok();
        Some((
            before.as_ref().and_then(parse),
            after.as_deref().and_then(parse),
        ))
    }

    fn edit(&mut self, plural: &str, name: &str, change: impl FnOnce(&mut Value)) -> Option<()> {
        let key = keys::object(GROUP, plural, Some(self.namespace), name);
        let mut object = Value::clone(&*self.staged.read(&key)?);
        change(&mut object);
        self.staged.put(&key, object);
        Some(())
    }

    /// Whether the offers' pool is `pool` or a descendant of it.
    fn is_within(&self, pool: &str) -> bool {
        let rest = self.pool.strip_prefix(pool);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// `tasks` has the object of each `accepted` task. A new task's name is only there by now.
    fn bind_reservation(
        &mut self,
        name: &str,
        accepted: &[AcceptedTask],
        tasks: &[Value],
    ) -> Option<i64> {
        let (before, after) = self.written::<Reservation>("reservations", name)?;
        let Reservation { metadata, spec, .. } = after?;
        let agents = [self.agent.clone()];
        let held = before.filter(|reservation| {
            reservation
                .status
                .as_ref()
                .is_some_and(|status| status.agents == agents)
        });
        let held = held.and_then(|reservation| reservation.spec.resources.exact().ok());
        let growth = spec
            .resources
            .exact()
            .ok()?
            .saturating_sub(&held.unwrap_or_default());
        let is_simple = spec.count == 1 && !spec.exclusive && spec.from.is_none();
        if !is_simple || !self.is_within(&spec.pool) || !self.reservable.contains(&growth) {
            return None;
        }

        // The allocator has not seen this reservation yet, so it cannot keep other tasks out.
        let source = format!("{}/{name}", self.namespace);
        let is_barred = |(accepted, task): (&AcceptedTask, &Value)| {
            accepted.reserved.contains_key(&source)
                && task["metadata"]["name"].as_str() != spec.task.as_deref()
        };
        if spec.task.is_none() || spec.lend || !accepted.iter().zip(tasks).any(is_barred) {
            self.sources.insert(source);
        }
        self.edit("reservations", name, |reservation| {
            field!(Reservation, status?.phase?).set(reservation, "Bound");
            field!(Reservation, status?.bound).set(reservation, 1_u32);
            field!(Reservation, status?.agents).set(reservation, agents);
        })?;
        metadata.generation
    }

    /// Returns the allocated size of a Volume before the transaction, and its size after it.
    fn volume_sizes(&mut self, name: &str) -> (Milli, Milli) {
        let (before, after) = self
            .written::<VolumeObject>("volumes", name)
            .unwrap_or_default();
        let exists = |volume: &VolumeObject| volume.metadata.deletion_timestamp.is_none();
        let before = before
            .filter(exists)
            .and_then(|volume| volume.allocated_size());
        let after = after.filter(exists).map(|volume| volume.requested_size());
        (before.unwrap_or_default(), after.unwrap_or_default())
    }

    fn allocate_volume(&mut self, name: &str, taken: &mut Resources) -> Option<i64> {
        let VolumeObject { metadata, spec, .. } = self.written("volumes", name)?.1?;
        let is_offered = spec
            .reservation
            .as_ref()
            .is_none_or(|source| self.sources.contains(source));
        if spec.agent != self.agent || !self.is_within(&spec.pool) || !is_offered {
            return None;
        }
        let (before, after) = self.volume_sizes(name);
        add_disk(taken, after.saturating_sub(before));
        self.edit("volumes", name, |volume| {
            field!(VolumeObject, status?.allocated?).set(volume, spec.size);
        })?;
        metadata.generation
    }
}

fn sum(one: &Resources, other: &Resources) -> Resources {
    one.checked_add(other)
        .unwrap_or_else(|_| Resources::max(one, other))
}

fn add_disk(total: &mut Resources, more: Milli) {
    total.set(
        DISK,
        total.get(DISK).checked_add(more).unwrap_or(Milli::MAX),
    );
}

/// Appends operation results to the status of a Mesos framework, so that they are stored if and
/// only if the operations are.
pub(super) fn record_operations(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    framework: &str,
    results: &[Value],
) {
    if results.is_empty() {
        return;
    }
    let key = keys::object(GROUP, "frameworks", write.namespace.as_deref(), framework);
    let Some(stored) = staged
        .read(&key)
        .filter(|stored| field!(Framework, spec.mesos).is_set(stored))
    else {
        return;
    };
    let mut framework = Value::clone(&stored);
    let operations = field!(Framework, status?.operations);
    let mut all = [operations.items(&stored), results].concat();
    all.drain(..all.len().saturating_sub(OPERATIONS_MAX));
    operations.set_json(&mut framework, all.into());
    staged.put(&key, framework);
}
