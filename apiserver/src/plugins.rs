//! Kind-specific defaulting and validation (Kubernetes' registry strategies), one file per kind.

pub(crate) mod agent;

pub(crate) mod author;

pub(crate) mod dangling;

pub(crate) mod naming;

pub(crate) mod pod;

pub(crate) mod pool;

pub(crate) mod pool_access;

pub(crate) mod service;

pub(crate) mod storage;

pub(crate) mod workload;

pub(crate) mod escalation;

pub(crate) mod feasibility;

pub(crate) mod host_permissions;

pub(crate) mod login;

pub(crate) mod parent;

pub(crate) mod security;

pub(crate) mod spec_change;

use objects::registry::{ResourceDescriptor, SpecialKind};
use objects::status::{StatusCause, StatusError};
use objects::user::User;
use serde_json::{Value, json};

use crate::kinds::{
    self, account, admission, config, csr, definition, event, lease, namespace, rbac, task,
};

/// Applies kind-specific defaults to an object before it is created.
///
/// # Errors
/// The kind's rules reject the object.
pub(crate) fn on_create(
    resource: &ResourceDescriptor,
    object: &mut Value,
    user: &User,
) -> Result<(), StatusError> {
    match resource.special {
        SpecialKind::Namespace => namespace::on_create(object),
        SpecialKind::ServiceAccount => account::complete(object),
        SpecialKind::ConfigMap | SpecialKind::Secret => config::complete(object)?,
        SpecialKind::Task => task::on_create(resource, object, user)?,
        // Without a phase, field selectors on it could not find the offer.
        SpecialKind::Offer => object["status"] = json!({"phase": "Open"}),
        SpecialKind::Definition => definition::complete(object, user)?,
        SpecialKind::Rbac => rbac::complete(object),
        SpecialKind::Admission => admission::complete(resource, object),
        SpecialKind::Event => event::complete(object)?,
        SpecialKind::Lease => lease::complete(object)?,
        SpecialKind::Csr => csr::on_create(resource, object, user)?,
        SpecialKind::Typed => {
            kinds::find(resource).map_or(Ok(()), |own| own.on_create(object))?;
            storage::protect(resource, object);
        }
        // The finalizer keeps the object until the agent has deleted the data.
        SpecialKind::None
            if resource.group == manifests::kinds::GROUP && resource.kind == "Volume" =>
        {
            let mut finalizers = objects::metadata::finalizers(object);
            finalizers.retain(|own| own != manifests::kinds::VOLUME_FINALIZER);
            finalizers.push(manifests::kinds::VOLUME_FINALIZER.to_owned());
            objects::metadata::set_finalizers(object, &finalizers);
        }
        SpecialKind::None | SpecialKind::Review => {}
    }
    Ok(())
}

/// Applies kind-specific defaults to an object before it replaces another.
///
/// # Errors
/// The kind's rules reject the update.
pub(crate) fn on_update(
    resource: &ResourceDescriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    match resource.special {
        SpecialKind::Namespace => namespace::on_update(object, old, user),
        SpecialKind::ServiceAccount => account::complete(object),
        SpecialKind::ConfigMap | SpecialKind::Secret => config::complete(object)?,
        SpecialKind::Task => task::on_update(resource, object, old, user)?,
        SpecialKind::Definition => definition::complete(object, user)?,
        SpecialKind::Rbac => rbac::complete(object),
        SpecialKind::Admission => admission::complete(resource, object),
        SpecialKind::Event => event::complete(object)?,
        SpecialKind::Lease => lease::complete(object)?,
        SpecialKind::Csr => csr::on_update(object, old),
        SpecialKind::Typed => {
            kinds::find(resource).map_or(Ok(()), |own| own.on_update(object, old, ""))?;
            storage::protect(resource, object);
        }
        SpecialKind::None | SpecialKind::Offer | SpecialKind::Review => {}
    }
    Ok(())
}

/// Validates an object by its kind's own rules.
#[must_use]
pub(crate) fn check(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    match resource.special {
        SpecialKind::ConfigMap | SpecialKind::Secret => config::check(object, old),
        SpecialKind::Definition => definition::check(object, old),
        SpecialKind::Rbac => rbac::check(resource, object, old),
        SpecialKind::Admission => admission::check(resource, object),
        SpecialKind::Event => event::check(resource, object, old),
        SpecialKind::Namespace => [
            namespace::check(object),
            task::pod_security::check_labels(object, old),
        ]
        .concat(),
        SpecialKind::Lease => lease::check(object),
        SpecialKind::Csr => csr::check(object, old),
        SpecialKind::Typed => check_typed(resource, object, old),
        SpecialKind::None => check_mesos_unchanged(resource, object, old),
        SpecialKind::ServiceAccount
        | SpecialKind::Task
        | SpecialKind::Offer
        | SpecialKind::Review => Vec::new(),
    }
}

/// An update may keep the errors of the stored object, which an earlier release may have accepted.
fn check_typed(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let check = |object| kinds::find(resource).map_or(Vec::new(), |own| own.check(object));
    let mut causes = check(object);
    if let Some(old) = old.filter(|_| !causes.is_empty()) {
        let known = check(old);
        causes.retain(|cause| !known.contains(cause));
    }
    causes
}

/// Rejects a change to `spec.mesos` of a Reservation or Volume. A CEL rule cannot do this, because
/// it does not see fields that have no schema.
fn check_mesos_unchanged(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let applies = resource.group == manifests::kinds::GROUP
        && matches!(resource.kind.as_str(), "Reservation" | "Volume");
    if !applies || old.is_none_or(|old| old["spec"]["mesos"] == object["spec"]["mesos"]) {
        return Vec::new();
    }
    let kind = resource.kind.to_lowercase();
    let text = format!("may not be changed; create another {kind} instead");
    vec![StatusCause::forbidden("spec.mesos", &text)]
}
