//! `AgentResources`: resources of one agent, itemised by reservation and volume as Mesos does.
//!
//! Tasks and operations take from them in order. `operation.rs` applies the operations, and
//! `writes.rs` turns their effects into writes of Reservations and Volumes.

mod operation;
mod writes;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_manifests::kinds::{
    OfferSpec, OfferedReservation, OfferedVolume, TaskSpec, Volume, VolumeReference,
};
use stoa_manifests::resources::{CPUS, DISK, Resources};

pub use self::operation::{OperationAuthor, OperationError};
pub use self::writes::{PlannedWrite, ResourceChanges};
use crate::names;
use crate::resource::{MesosResource, ReservationStack};

/// The free resources of one reservation, or the unreserved ones.
#[derive(Clone, Debug, PartialEq)]
struct SourcePart {
    /// The reservation, as `namespace/name`. `None` for unreserved resources.
    source: Option<String>,
    resource: MesosResource,
    /// True if the reservation records no principal or labels, because it was not made through the
    /// Mesos API. It matches any of its role.
    is_plain: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct VolumePart {
    name: String,
    source: Option<String>,
    resource: MesosResource,
    in_use: bool,
}

/// What a task or executor takes from reservations and volumes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClaimedResources {
    /// The amount from each reservation.
    pub reserved: BTreeMap<String, Resources>,
    /// The volumes, by their path in the sandbox.
    pub volumes: BTreeMap<String, VolumeReference>,
    /// The total size of the volumes, which is charged to them and not to the task.
    volume_disk: Resources,
}

impl ClaimedResources {
    /// Subtracts the volumes from the task's resources.
    pub fn exclude_volumes(&self, spec: &mut TaskSpec) {
        if !self.volumes.is_empty() {
            let all = spec.resources.exact().unwrap_or_default();
            spec.resources = all.saturating_sub(&self.volume_disk).to_list();
        }
    }

    /// Mounts the volumes in the sandbox, before the task's other mounts, which may refer to them.
    pub fn mount_volumes(&self, spec: &mut TaskSpec) {
        for (path, volume) in &self.volumes {
            let name = format!("persistent-{}", spec.volumes.len());
            let mount = k8s_openapi::api::core::v1::VolumeMount {
                name: name.clone(),
                mount_path: path.clone(),
                ..Default::default()
            };
            spec.volume_mounts.insert(0, mount);
            spec.volumes.push(Volume {
                name,
                persistent: Some(volume.clone()),
                ..Volume::default()
            });
        }
    }
}

/// Resources of one agent, by reservation and volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AgentResources {
    /// The namespace of the Reservations and Volumes that operations may change.
    namespace: String,
    agent: String,
    parts: Vec<SourcePart>,
    volumes: Vec<VolumePart>,
    /// Whether the CPUs are shown as revocable ones, which a task must then name too.
    pub has_revocable_cpus: bool,
    /// The effects of the operations so far.
    pub changes: ResourceChanges,
}

impl AgentResources {
    /// Returns an agent without resources.
    #[must_use]
    pub fn new(namespace: &str, agent: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            agent: agent.to_owned(),
            ..Self::default()
        }
    }

    /// Adds an offer of this agent.
    pub fn add_offer(&mut self, offer: &OfferSpec) {
        let whole = offer.reservation.iter().map(|name| OfferedReservation {
            reservation: name.clone(),
            pool: offer.pool.clone(),
            resources: offer.resources.clone(),
            mesos: Vec::new(),
        });
        let mut unreserved = offer.resources.exact().unwrap_or_default();
        for part in whole.chain(offer.reserved.iter().cloned()) {
            unreserved = unreserved.saturating_sub(&part.resources.exact().unwrap_or_default());
            self.add_reserved(&part);
        }
        self.add_unreserved(&unreserved);
        offer.volumes.iter().for_each(|one| self.add_volume(one));
    }

    /// Adds unreserved resources.
    pub fn add_unreserved(&mut self, amount: &Resources) {
        self.add(None, &ReservationStack::default(), amount, false);
    }

    /// Adds the resources of a reservation.
    pub fn add_reserved(&mut self, part: &OfferedReservation) {
        let stored = ReservationStack::from_stored(&part.mesos);
        let is_plain = stored.is_none();
        let is_static = part.reservation.starts_with('/');
        let plain = || ReservationStack::for_role(&names::role(&part.pool), is_static);
        let amount = part.resources.exact().unwrap_or_default();
        let source = Some(part.reservation.clone());
        self.add(source, &stored.unwrap_or_else(plain), &amount, is_plain);
    }

    /// Adds a volume, unless it was not created through the Mesos API.
    pub fn add_volume(&mut self, volume: &OfferedVolume) {
        let stored = volume.spec.mesos.as_ref();
        let Some(mut resource) = stored.and_then(|own| MesosResource::parse(own).ok()) else {
            return;
        };
        resource.amount = Resources::new([(DISK, volume.spec.size.parse().unwrap_or_default())]);
        self.volumes.retain(|known| known.name != volume.name);
        self.volumes.push(VolumePart {
            name: volume.name.clone(),
            source: volume.spec.reservation.clone(),
            resource,
            in_use: volume.in_use,
        });
    }

    fn add(
        &mut self,
        source: Option<String>,
        stack: &ReservationStack,
        amount: &Resources,
        is_plain: bool,
    ) {
        if let Some(part) = self.parts.iter_mut().find(|part| part.source == source) {
            part.resource.amount = sum(&part.resource.amount, amount);
            return;
        }
        let resource = MesosResource {
            stack: stack.clone(),
            amount: amount.clone(),
            ..MesosResource::default()
        };
        self.parts.push(SourcePart {
            source,
            resource,
            is_plain,
        });
    }

    /// Returns the resources as Mesos lists them: reserved ones, then volumes, then unreserved ones.
    /// Sources that a client cannot distinguish are added up.
    #[must_use]
    pub fn list(&self) -> Vec<MesosResource> {
        let mut list: Vec<MesosResource> = Vec::new();
        for SourcePart { resource, .. } in &self.parts {
            let is_same = |known: &&mut MesosResource| {
                known.stack.is_static() == resource.stack.is_static()
                    && known.stack == resource.stack
            };
            match list.iter_mut().find(is_same) {
                Some(known) => known.amount = sum(&known.amount, &resource.amount),
                None => list.push(resource.clone()),
            }
        }
        list.extend(self.volumes.iter().map(|volume| volume.resource.clone()));
        list.sort_by_key(|resource| resource.stack.is_empty());
        list
    }

    /// Takes the `resources` of a task or executor. Takes nothing if they are not all available.
    ///
    /// # Errors
    /// A resource is invalid or not available.
    pub fn claim(&mut self, resources: &Value) -> Result<ClaimedResources, String> {
        let parts = self.parts.clone();
        let volumes = self.volumes.clone();
        let mut claim = ClaimedResources::default();
        let list = MesosResource::parse_list(resources)?;
        let done = list.iter().try_for_each(|resource| {
            if resource.volume_id().is_some() {
                return self.claim_volume(resource, &mut claim);
            }
            if !resource.amount.get(CPUS).is_zero()
                && resource.is_revocable != self.has_revocable_cpus
            {
                let (offered, used) = if self.has_revocable_cpus {
                    ("revocable", "not")
                } else {
                    ("not revocable", "revocable")
                };
                return Err(format!(
                    "the offered 'cpus' are {offered}, and those requested are {used}"
                ));
            }
            for (source, amount) in self.take(resource)? {
                if let Some(source) = source {
                    let known = claim.reserved.entry(source).or_default();
                    *known = sum(known, &amount);
                }
            }
            Ok(())
        });
        if done.is_err() {
            (self.parts, self.volumes) = (parts, volumes);
        }
        done.map(|()| claim)
    }

    fn claim_volume(
        &mut self,
        resource: &MesosResource,
        claim: &mut ClaimedResources,
    ) -> Result<(), String> {
        let (path, read_only) = mount_point(resource)?;
        let volume = self.find_volume(resource)?;
        if volume.in_use && !volume.resource.is_shared {
            return Err(format!("{} is in use", describe(resource)));
        }
        volume.in_use = true;
        let name = volume.name.clone();
        let reference = VolumeReference { name, read_only };
        if claim.volumes.insert(path.to_owned(), reference).is_some() {
            return Err(format!("two volumes have the container_path '{path}'"));
        }
        claim.volume_disk = sum(&claim.volume_disk, &resource.amount);
        Ok(())
    }

    /// Finds a volume by its id, reservation and size. As in Mesos, its mount point may differ.
    fn find_volume(&mut self, wanted: &MesosResource) -> Result<&mut VolumePart, String> {
        let found = self.volumes.iter_mut().find(|VolumePart { resource, .. }| {
            resource.volume_id() == wanted.volume_id()
                && resource.stack.pool() == wanted.stack.pool()
        });
        let found = found.ok_or_else(|| {
            let volume = describe(wanted);
            format!(
                "{volume} is not available: it does not exist, is in use, or is in another offer"
            )
        })?;
        let known = &found.resource;
        if (&known.stack, &known.amount, known.is_shared)
            != (&wanted.stack, &wanted.amount, wanted.is_shared)
        {
            return Err(format!(
                "{} differs from the existing one, {}",
                describe(wanted),
                json!(known.to_mesos(crate::resource::ResourceFormat::Stack))
            ));
        }
        Ok(found)
    }

    /// Takes an amount from the sources with its reservations. Returns what each source provided.
    fn take(&mut self, wanted: &MesosResource) -> Result<Vec<(Option<String>, Resources)>, String> {
        let is_exact = |part: &SourcePart| part.resource.stack == wanted.stack;
        let has_exact = self.parts.iter().any(is_exact);
        let matches = |part: &&mut SourcePart| {
            if has_exact {
                is_exact(part)
            } else {
                part.is_plain && part.resource.stack.role() == wanted.stack.role()
            }
        };
        let mut parts: Vec<&mut SourcePart> = self.parts.iter_mut().filter(matches).collect();
        parts.sort_by_key(|part| part.resource.stack.is_static() != wanted.stack.is_static());
        let amounts = parts.iter().map(|part| &part.resource.amount);
        let available = amounts.fold(Resources::default(), |all, one| sum(&all, one));
        if let Err(shortfalls) = wanted.amount.fits_in(&available) {
            let have = shortfalls.first().map_or("0", |short| &short.have);
            return Err(format!(
                "{} are needed, but {have} are available",
                describe(wanted)
            ));
        }
        let mut missing = wanted.amount.clone();
        let mut taken = Vec::new();
        for part in parts {
            let amount = Resources::min(&missing, &part.resource.amount);
            missing = missing.saturating_sub(&amount);
            part.resource.amount = part.resource.amount.saturating_sub(&amount);
            taken.extend((!amount.is_zero()).then(|| (part.source.clone(), amount)));
        }
        Ok(taken)
    }
}

fn sum(one: &Resources, other: &Resources) -> Resources {
    one.checked_add(other)
        .unwrap_or_else(|_| Resources::max(one, other))
}

/// Returns a volume's path in the sandbox, and whether it is mounted read-only.
fn mount_point(volume: &MesosResource) -> Result<(&str, bool), String> {
    let mount = volume.disk.volume.as_ref();
    let (path, mode) = mount.map_or(("", ""), |own| (&own.container_path, &own.mode));
    if names::id_problem(path).is_some() {
        return Err(format!(
            "the container_path '{path}' of {} must be one name without slashes; to mount it \
             elsewhere, add a volume to the container whose host_path is that name",
            describe(volume)
        ));
    }
    Ok((path, mode == "RO"))
}

/// Describes a resource in an error message.
fn describe(resource: &MesosResource) -> String {
    let amount = &resource.amount;
    let stack = &resource.stack;
    match resource.volume_id() {
        Some(id) => format!("the persistent volume '{id}' of role '{}'", stack.role()),
        None if stack.is_empty() => format!("unreserved {amount}"),
        None => format!("{amount} with the reservation {}", json!(stack)),
    }
}

#[cfg(test)]
mod tests;
