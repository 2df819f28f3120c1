//! Applies RESERVE, UNRESERVE, CREATE, DESTROY, GROW_VOLUME and SHRINK_VOLUME.

use serde_json::{Value, json};
use stoa_manifests::kinds::VolumeSpec;
use stoa_manifests::resources::{DISK, Milli, Resources};

use super::{AgentResources, VolumePart, describe, mount_point};
use crate::resource::{MesosResource, ReservationStack, ResourceFormat};
use crate::{amounts, names};

/// The minimum size of a volume in bytes.
const VOLUME_SIZE_MIN: u64 = 1 << 20;

/// Who applies an operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct OperationAuthor<'a> {
    /// The principal that reservations and volumes may name. `None` allows any.
    pub principal: Option<&'a str>,
    /// For a framework: the pool that its offers are allocated to.
    pub pool: Option<&'a str>,
    /// Whether it may create shared volumes.
    pub may_share: bool,
    /// Whether it may refine reservations.
    pub may_refine: bool,
}

/// Why an operation has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The operation is invalid on any agent.
    #[error("{0}")]
    Invalid(String),
    /// The resources are missing or in use.
    #[error("{0}")]
    Unavailable(String),
}

use OperationError::{Invalid, Unavailable};

impl AgentResources {
    /// Applies an operation, whole or not at all. `body` is its type-specific message. Returns the
    /// converted resources.
    ///
    /// # Errors
    /// The operation is invalid, or its resources are not available.
    pub fn apply(
        &mut self,
        kind: &str,
        body: &Value,
        author: OperationAuthor<'_>,
    ) -> Result<Vec<MesosResource>, OperationError> {
        let list = match kind {
            "RESERVE" | "UNRESERVE" => body["resources"].clone(),
            "CREATE" | "DESTROY" => body["volumes"].clone(),
            "GROW_VOLUME" | "SHRINK_VOLUME" => json!([body["volume"]]),
            _ => return Err(Invalid(format!("Stoa does not support {kind}"))),
        };
        let list = MesosResource::parse_list(&list).map_err(Invalid)?;
        if list.is_empty() {
            return Err(Invalid("no resources are specified".to_owned()));
        }
        let mut after = self.clone();
        let mut converted = Vec::new();
        for resource in list {
            let is_volume = resource.volume_id().is_some();
            if resource.stack.is_empty() {
                return Err(Invalid(format!(
                    "{} is not reserved for a role",
                    resource.amount
                )));
            }
            if is_volume == kind.ends_with("RESERVE") {
                let not = if is_volume {
                    "must be destroyed first"
                } else {
                    "is not a persistent volume"
                };
                return Err(Invalid(format!("{} {not}", describe(&resource))));
            }
            converted.extend(match kind {
                "RESERVE" => vec![after.reserve(resource, author)?],
                "UNRESERVE" => vec![after.unreserve(&resource)?],
                "CREATE" => vec![after.create(resource, author)?],
                "DESTROY" => vec![after.destroy(&resource)?],
                "GROW_VOLUME" => vec![after.grow(&resource, &body["addition"])?],
                _ => after.shrink(&resource, &body["subtract"])?,
            });
        }
        *self = after;
        Ok(converted)
    }

    fn reserve(
        &mut self,
        resource: MesosResource,
        author: OperationAuthor<'_>,
    ) -> Result<MesosResource, OperationError> {
        let stack = &resource.stack;
        author.check_principal(stack.principal())?;
        if author.pool.is_some_and(|pool| pool != stack.pool()) {
            let role = stack.role();
            return Err(Invalid(format!(
                "the offer is not allocated to the role '{role}'"
            )));
        }
        if stack.is_refined() && !author.may_refine {
            return Err(Invalid(
                "the framework lacks the capability RESERVATION_REFINEMENT".to_owned(),
            ));
        }
        let from = with_stack(&resource.amount, stack.parent());
        self.remove_reserved(&from, true)?;
        // Mesos requires `reservation` beside `role`; Stoa has always accepted `role` alone.
        let stack = if stack.is_static() {
            ReservationStack::for_role(stack.role(), false)
        } else {
            resource.stack
        };
        let reserved = with_stack(&resource.amount, stack);
        self.insert_reserved(&reserved);
        Ok(reserved)
    }

    fn unreserve(&mut self, resource: &MesosResource) -> Result<MesosResource, OperationError> {
        self.remove_reserved(resource, false)?;
        let freed = with_stack(&resource.amount, resource.stack.parent());
        self.insert_reserved(&freed);
        Ok(freed)
    }

    /// Takes resources, and removes them from their Reservation.
    fn remove_reserved(
        &mut self,
        resource: &MesosResource,
        may_be_static: bool,
    ) -> Result<(), OperationError> {
        let stack = &resource.stack;
        let names = [
            stack.object_name(&self.agent),
            ReservationStack::plain_name(&self.agent, &stack.pool()),
        ];
        let namespace = self.namespace.clone();
        let own_name = |source: &str| {
            let (home, name) = source.split_once('/')?;
            names.iter().find(|own| home == namespace && *own == name)
        };
        let (usable, others) = std::mem::take(&mut self.parts)
            .into_iter()
            .partition(|part| {
                part.source.as_deref().is_none_or(|source| {
                    own_name(source).is_some() || may_be_static && source.starts_with('/')
                })
            });
        self.parts = usable;
        let taken = self.take(resource);
        self.parts.extend::<Vec<_>>(others);
        let hint = |reason| {
            if stack.is_empty() {
                reason
            } else {
                format!("{reason} in reservations that this API made in namespace {namespace}")
            }
        };
        for (source, amount) in taken.map_err(hint).map_err(Unavailable)? {
            if let Some(name) = source.as_deref().and_then(own_name) {
                self.changes.shrink_reservation(name, stack, &amount);
            }
        }
        Ok(())
    }

    /// Adds resources, and adds them to their Reservation.
    fn insert_reserved(&mut self, MesosResource { stack, amount, .. }: &MesosResource) {
        let source = if stack.is_empty() {
            None
        } else if stack.is_static() {
            Some(format!("/{}/{}", self.agent, stack.pool()))
        } else {
            let name = stack.object_name(&self.agent);
            self.changes.grow_reservation(&name, stack, amount);
            Some(format!("{}/{name}", self.namespace))
        };
        self.add(source, stack, amount, false);
    }

    fn create(
        &mut self,
        volume: MesosResource,
        author: OperationAuthor<'_>,
    ) -> Result<MesosResource, OperationError> {
        let id = volume.volume_id().unwrap_or_default();
        let persistence = volume.disk.persistence.as_ref();
        author.check_principal(persistence.and_then(|own| own.principal.as_deref()))?;
        let (_, is_read_only) = mount_point(&volume).map_err(Invalid)?;
        let name = names::task(
            "volume",
            &json!([id, self.agent, volume.stack.pool()]).to_string(),
        );
        let problem = if let Some(problem) = names::id_problem(id) {
            Some(format!("has an id that {problem}"))
        } else if is_read_only {
            Some("must be created with the mode RW".to_owned())
        } else if volume.is_shared && !author.may_share {
            Some("is shared, but the framework lacks the capability SHARED_RESOURCES".to_owned())
        } else if self.changes.is_destroyed(&name) {
            Some("is still being destroyed".to_owned())
        } else {
            let exists = self.volumes.iter().any(|known| known.name == name);
            exists.then(|| "already exists on this agent".to_owned())
        };
        if let Some(problem) = problem {
            return Err(Invalid(format!("{} {problem}", describe(&volume))));
        }
        let size = checked_size(&volume.amount)?;
        let taken = self.take(&with_stack(&volume.amount, volume.stack.clone()));
        let Ok([(source, _)]) = <[_; 1]>::try_from(taken.map_err(Unavailable)?) else {
            let volume = describe(&volume);
            return Err(Unavailable(format!(
                "no single reservation has the disk for {volume}"
            )));
        };
        let spec = VolumeSpec {
            agent: self.agent.clone(),
            pool: volume.stack.pool(),
            size: size.bytes_text(),
            shared: volume.is_shared,
            reservation: source.clone(),
            mesos: volume.to_mesos(ResourceFormat::Stack).pop(),
            csi: None,
        };
        self.changes.create_volume(&name, spec);
        self.volumes.push(VolumePart {
            name,
            source,
            resource: volume.clone(),
            in_use: false,
        });
        Ok(volume)
    }

    /// Removes a volume that no task uses from the list, and returns it.
    fn take_volume(&mut self, wanted: &MesosResource) -> Result<VolumePart, OperationError> {
        let volume = self.find_volume(wanted).map_err(Unavailable)?.clone();
        if volume.in_use {
            return Err(Unavailable(format!("{} is in use", describe(wanted))));
        }
        self.volumes.retain(|known| known.name != volume.name);
        Ok(volume)
    }

    fn destroy(&mut self, wanted: &MesosResource) -> Result<MesosResource, OperationError> {
        let VolumePart {
            name,
            source,
            resource,
            ..
        } = self.take_volume(wanted)?;
        self.changes.destroy_volume(&name);
        self.add(source, &resource.stack, &resource.amount, false);
        Ok(with_stack(&resource.amount, resource.stack))
    }

    fn grow(
        &mut self,
        wanted: &MesosResource,
        addition: &Value,
    ) -> Result<MesosResource, OperationError> {
        let addition = MesosResource::parse(addition).map_err(Invalid)?;
        let disk = Resources::new([(DISK, addition.amount.get(DISK))]);
        if disk.is_zero() || addition != with_stack(&disk, wanted.stack.clone()) {
            return Err(Invalid(
                "'addition' must be disk with the reservations of the volume".to_owned(),
            ));
        }
        let volume = self.take_volume(wanted)?;
        let taken = self.take(&addition).map_err(Unavailable)?;
        if taken.iter().any(|(source, _)| *source != volume.source) {
            return Err(Unavailable(
                "'addition' belongs to another reservation than the volume".to_owned(),
            ));
        }
        self.resize(volume, super::sum(&wanted.amount, &disk))
    }

    fn shrink(
        &mut self,
        wanted: &MesosResource,
        subtract: &Value,
    ) -> Result<Vec<MesosResource>, OperationError> {
        let disk = amounts::from_mesos(&json!([{"name": DISK, "scalar": subtract}]));
        let disk = disk.map_err(Invalid)?.exact().unwrap_or_default();
        if disk.is_zero() {
            return Err(Invalid("'subtract' must be greater than 0".to_owned()));
        }
        let volume = self.take_volume(wanted)?;
        self.add(volume.source.clone(), &wanted.stack, &disk, false);
        let smaller = self.resize(volume, wanted.amount.saturating_sub(&disk))?;
        Ok(vec![smaller, with_stack(&disk, wanted.stack.clone())])
    }

    fn resize(
        &mut self,
        mut volume: VolumePart,
        amount: Resources,
    ) -> Result<MesosResource, OperationError> {
        if volume.resource.is_shared {
            return Err(Invalid("a shared volume cannot be resized".to_owned()));
        }
        self.changes
            .resize_volume(&volume.name, checked_size(&amount)?);
        volume.resource.amount = amount;
        let resource = volume.resource.clone();
        self.volumes.push(volume);
        Ok(resource)
    }
}

impl OperationAuthor<'_> {
    fn check_principal(self, named: Option<&str>) -> Result<(), OperationError> {
        match self.principal.zip(named) {
            Some((own, named)) if own != named => Err(Invalid(format!(
                "the principal '{own}' cannot act for the principal '{named}'"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

fn with_stack(amount: &Resources, stack: ReservationStack) -> MesosResource {
    MesosResource {
        stack,
        amount: amount.clone(),
        ..MesosResource::default()
    }
}

fn checked_size(amount: &Resources) -> Result<Milli, OperationError> {
    let size = Some(amount.get(DISK)).filter(|size| size.floor() >= VOLUME_SIZE_MIN);
    size.ok_or_else(|| Invalid("a persistent volume must have at least 1 MB".to_owned()))
}
