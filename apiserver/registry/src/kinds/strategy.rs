//! `ResourceStrategy`: all that the generic verbs need to know about a kind.

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::Resource;
use serde_json::Value;
use stoa_manifests::names;
use stoa_objects::metadata;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::User;

use crate::authorize::Authorizer;
use crate::draft::DraftObject;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// The group and the plural of a resource.
pub type ResourceId = (&'static str, &'static str);

/// Formats how long ago a time was, as kubectl does.
pub type AgeFormatter<'a> = &'a dyn Fn(Timestamp) -> String;

type PrepareFn = fn(&ObjectChange<'_>, &mut DraftObject) -> Result<(), StatusError>;

/// The rules of one kind, as in the `strategy.go` files of Kubernetes.
#[derive(Debug)]
pub struct ResourceStrategy {
    /// The kind's resource.
    pub resource: ResourceId,
    /// Returns why a name is invalid.
    pub name_rule: fn(&str) -> Option<String>,
    /// Sets the defaults that depend on the object's name, before the schema sets its own.
    pub default_by_name: fn(&mut Value),
    /// Defaults an object that is created or replaced, sets what only the server sets, and rejects
    /// changes that are not allowed. Runs again after a webhook or policy has changed the object.
    pub prepare: PrepareFn,
    /// Like `prepare`, for the stored object with the status or spec of a write to a subresource.
    pub prepare_subresource: PrepareFn,
    /// Returns every invalid field of an object, given the one that it replaces.
    pub validate: fn(&ResourceDescriptor, &DraftObject, Option<&Value>) -> Vec<StatusCause>,
    /// Returns the cells of the columns whose source is the strategy, in order.
    pub cells: fn(&Value, AgeFormatter<'_>) -> Vec<Value>,
    /// Completes a new object after it has been admitted.
    pub on_create: fn(&StagedTxn, &mut WriteContext<'_>, &mut DraftObject),
    /// Writes the records that go with an object, before it is stored under this key. It may
    /// note the outcome in the object.
    pub on_store: fn(&mut StagedTxn, &Bytes, &mut Value, Timestamp),
    /// Returns why this user may not delete the object.
    pub deletion_problem: fn(&mut StagedTxn, &ObjectWrite, &User) -> Option<&'static str>,
    /// Completes an object that has been marked for deletion, now or earlier.
    pub on_delete: fn(&mut ObjectDeletion<'_>, &mut Value),
    /// Returns true if a deleted object stays even without `metadata.finalizers`.
    pub is_held: fn(&Value) -> bool,
    /// Removes the records that go with the object under this key, before it is removed.
    pub on_remove: fn(&mut StagedTxn, &Bytes),
    /// A user's deletion without a propagation policy keeps the dependents.
    pub orphans_by_default: bool,
    /// The kind's controller copies annotations, and writes its own with the status. A user's change
    /// of them starts a generation.
    pub controller_uses_annotations: bool,
    /// The cluster needs these objects to keep running, so its own writes skip policies and webhooks.
    pub is_operational: bool,
    /// The schema alone cannot validate the status, so its writes validate the whole object.
    pub status_has_quantities: bool,
    /// Errors and warnings must not contain the object's data.
    pub is_confidential: bool,
}

/// A creation or an update, as a strategy sees it.
#[derive(Debug)]
pub struct ObjectChange<'a> {
    pub(crate) resource: &'a ResourceDescriptor,
    /// Empty for the object itself, also if it is written through `scale`.
    pub(crate) subresource: &'a str,
    /// `None` for a creation.
    pub(crate) old: Option<&'a Value>,
    pub(crate) user: &'a User,
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) now: Timestamp,
}

/// A deletion, as a strategy sees it.
#[derive(Debug)]
pub struct ObjectDeletion<'a> {
    pub(crate) staged: &'a mut StagedTxn,
    pub(crate) old: &'a Value,
    /// The requested grace period.
    pub(crate) grace_s: Option<i64>,
    pub(crate) now: Timestamp,
}

/// Returns the resource of a type.
pub const fn id_of<T: Resource>() -> ResourceId {
    (T::GROUP, T::URL_PATH_SEGMENT)
}

impl ResourceStrategy {
    /// Returns a strategy without any rule.
    pub(super) const fn new(resource: ResourceId) -> Self {
        Self {
            resource,
            name_rule: names::dns_subdomain,
            default_by_name: |_| {},
            prepare: |_, _| Ok(()),
            prepare_subresource: |_, _| Ok(()),
            validate: |_, _, _| Vec::new(),
            cells: |_, _| Vec::new(),
            on_create: |_, _, _| {},
            on_store: |_, _, _, _| {},
            deletion_problem: |_, _, _| None,
            on_delete: |_, _| {},
            is_held: |_| false,
            on_remove: |_, _| {},
            orphans_by_default: false,
            controller_uses_annotations: false,
            is_operational: false,
            status_has_quantities: false,
            is_confidential: false,
        }
    }

    /// Returns true if nothing keeps a deleted object.
    pub(crate) fn is_released(&self, object: &Value) -> bool {
        metadata::finalizers(object).is_empty() && !(self.is_held)(object)
    }
}

impl<'a> ObjectChange<'a> {
    /// Describes a change of the object itself.
    pub(crate) fn new(
        write: &'a ObjectWrite,
        context: &'a WriteContext<'_>,
        old: Option<&'a Value>,
    ) -> Self {
        Self {
            resource: &write.resource,
            subresource: "",
            old,
            user: context.user,
            authorizer: &context.authorizer,
            now: context.now,
        }
    }

    /// Runs [`ResourceStrategy::prepare`] or [`ResourceStrategy::prepare_subresource`].
    ///
    /// # Errors
    /// 400 if the object does not decode, 403 or 422 for a change that is not allowed.
    pub(crate) fn prepare(&self, object: &mut DraftObject) -> Result<(), StatusError> {
        let strategy = super::strategy(self.resource.id());
        match self.subresource {
            "" => (strategy.prepare)(self, object),
            _ => (strategy.prepare_subresource)(self, object),
        }
    }
}
