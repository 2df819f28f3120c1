//! Builds the strategy of a kind from rules on its type.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::protobuf::omitempty::omit_zero_values;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};

use super::{id_of, quantity};
use crate::draft::{self, DraftObject, TypedObject};
use crate::kinds::{AgeFormatter, FieldCauses, ObjectChange, ResourceStrategy};

/// For [`KindStrategy::VERBATIM`]. A controller compares the status that it computes with the stored
/// one, so nothing may change it.
pub(super) const STATUS: Option<&str> = Some("status");

/// The rules of a kind on its type. Of the metadata, they can change only labels and annotations.
pub(super) trait KindStrategy: TypedObject {
    /// A top-level field that keeps its empty and zero values.
    const VERBATIM: Option<&str> = None;

    /// Fills in what a request leaves out.
    fn set_defaults(&mut self) {}

    /// Sets what only the server sets in a new object, and reports what a new object may not have.
    fn prepare_create(&mut self, _causes: &mut FieldCauses) {}

    /// Restores what a write to this subresource does not change, and reports what it may not.
    fn prepare_update(&mut self, _old: &Self, _subresource: &str, _causes: &mut FieldCauses) {}

    /// Reports every invalid field.
    fn validate(&self, causes: &mut FieldCauses);

    /// Returns the cells of the columns whose source is the strategy, in order.
    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        Vec::new()
    }
}

impl ResourceStrategy {
    pub(super) const fn typed<T: KindStrategy>() -> Self {
        Self {
            prepare: prepare::<T>,
            prepare_subresource: prepare::<T>,
            validate: |_, object, _| validate(object, T::validate),
            cells: |object, age| {
                codec::from_value(object).map_or(Vec::new(), |own: T| own.cells(age))
            },
            ..Self::new(id_of::<T>())
        }
    }
}

pub(super) fn prepare<T: KindStrategy>(
    change: &ObjectChange<'_>,
    object: &mut DraftObject,
) -> Result<(), StatusError> {
    normalize(change.resource.stored(), object.json_mut(), T::VERBATIM)?;
    let old = change.old.map(draft::decode).transpose()?;
    let mut causes = FieldCauses::default();
    object.edit(|typed: &mut T| {
        typed.set_defaults();
        match &old {
            Some(old) => typed.prepare_update(old, change.subresource, &mut causes),
            None => typed.prepare_create(&mut causes),
        }
    })?;
    change
        .resource
        .reject_invalid(object, StatusCause::all(causes))
}

/// Validates an object. `prepare` rejects one that does not decode.
pub(super) fn validate<T: TypedObject>(
    object: &DraftObject,
    rules: fn(&T, &mut FieldCauses),
) -> Vec<StatusCause> {
    let mut causes = FieldCauses::default();
    if let Ok(typed) = object.typed() {
        rules(typed, &mut causes);
    }
    StatusCause::all(causes)
}

/// Does to the JSON what decoding and encoding it does in Go.
fn normalize(
    resource: &ResourceDescriptor,
    object: &mut Value,
    verbatim: Option<&str>,
) -> Result<(), StatusError> {
    let verbatim = verbatim.and_then(|field| object.as_object_mut()?.remove_entry(field));
    omit_zero_values(&resource.api_version(), &resource.kind, object);
    if let Some(problem) = quantity::find_malformed(object) {
        let problem = problem.trim_start_matches('.');
        return Err(StatusError::undecodable(
            &resource.kind,
            &resource.version,
            problem,
        ));
    }
    if let Some((field, value)) = verbatim {
        object[field] = value;
    }
    Ok(())
}
