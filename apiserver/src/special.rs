//! Rules in code for single kinds, one file each.

pub mod account;

pub mod admission;

pub mod agent;

pub mod author;

pub mod config;

pub mod csr;

pub mod definition;

pub mod event;

pub mod lease;

pub mod namespace;

pub mod naming;

pub mod pool;

pub mod pool_access;

pub mod rbac;

pub mod secret;

pub mod service;

pub mod task;

pub mod time;

pub mod token;

use objects::registry::{Descriptor, Special};
use objects::status::{Cause, Failure};
use objects::user::User;
use serde_json::{Value, json};

/// Completes an object before its creation.
///
/// # Errors
/// The kind forbids it.
pub fn on_create(resource: &Descriptor, object: &mut Value, user: &User) -> Result<(), Failure> {
    match resource.special {
        Special::Namespace => namespace::on_create(object),
        Special::Account => account::complete(object),
        Special::ConfigMap | Special::Secret => config::complete(object)?,
        Special::Task => task::on_create(resource, object, user)?,
        // Without a phase, field selectors on it could not find the offer.
        Special::Offer => object["status"] = json!({"phase": "Open"}),
        Special::Definition => definition::complete(object, user)?,
        Special::Rbac => rbac::complete(object),
        Special::Admission => admission::complete(resource, object),
        Special::Event => event::complete(object)?,
        Special::Lease => lease::complete(object)?,
        Special::Service => service::complete(object),
        Special::Csr => csr::on_create(resource, object, user)?,
        Special::None | Special::Review => {}
    }
    Ok(())
}

/// Completes an object before it replaces another.
///
/// # Errors
/// The kind forbids it.
pub fn on_update(
    resource: &Descriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), Failure> {
    match resource.special {
        Special::Namespace => namespace::on_update(object, old, user),
        Special::Account => account::complete(object),
        Special::ConfigMap | Special::Secret => config::complete(object)?,
        Special::Task => task::on_update(resource, object, old, user)?,
        Special::Definition => definition::complete(object, user)?,
        Special::Rbac => rbac::complete(object),
        Special::Admission => admission::complete(resource, object),
        Special::Event => event::complete(object)?,
        Special::Lease => lease::complete(object)?,
        Special::Service => service::on_update(object, old),
        Special::Csr => csr::on_update(object, old),
        Special::None | Special::Offer | Special::Review => {}
    }
    Ok(())
}

/// Checks an object by its kind's own rules.
#[must_use]
pub fn check(resource: &Descriptor, object: &Value, old: Option<&Value>) -> Vec<Cause> {
    match resource.special {
        Special::ConfigMap | Special::Secret => config::check(object, old),
        Special::Definition => definition::check(object, old),
        Special::Rbac => rbac::check(resource, object, old),
        Special::Admission => admission::check(resource, object),
        Special::Event => event::check(resource, object, old),
        Special::Namespace => [
            namespace::check(object),
            task::level::check_labels(object, old),
        ]
        .concat(),
        Special::Lease => lease::check(object),
        Special::Service => service::check(object, old),
        Special::Csr => csr::check(object, old),
        Special::None | Special::Account | Special::Task | Special::Offer | Special::Review => {
            Vec::new()
        }
    }
}
