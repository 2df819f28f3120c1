//! An object on its way to the store: its JSON, and its typed form once a step has needed it.
//!
//! The spec of a Stoa kind is read as its type, and changed one typed field at a time (`field.rs`).

pub mod pod_template;

use std::any::Any;
use std::ops::Deref;
use std::sync::OnceLock;

use k8s_openapi::Resource;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{TaskSpec, TaskStatus};
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use self::pod_template::PodCopy;

/// A type of k8s-openapi.
pub(crate) trait TypedObject:
    Resource + Serialize + DeserializeOwned + Any + Send + Sync
{
}

impl<T: Resource + Serialize + DeserializeOwned + Any + Send + Sync> TypedObject for T {}

/// An object that is being written. It is decoded again only after its JSON has been changed.
#[derive(Debug)]
pub struct DraftObject {
    json: Value,
    /// The spec of a Stoa kind. It is not in `decoded`, which a transaction keeps for each of its objects.
    spec: OnceLock<Box<dyn Any + Send + Sync>>,
    pub(crate) decoded: DecodedForms,
}

/// What has been computed from the JSON of a [`DraftObject`].
#[derive(Debug, Default)]
pub(crate) struct DecodedForms {
    typed: OnceLock<Box<dyn Any + Send + Sync>>,
    /// For a Pod that is created or resized, the spec of its Task that admission has checked.
    pub(crate) task_spec: Option<Box<TaskSpec>>,
    /// For a new Pod that has the template of others in its transaction.
    pub(crate) pod_copy: Option<PodCopy>,
    /// For a Pod of which only the start of its deletion is written.
    pub(crate) starts_deletion: bool,
    /// For a Task that is bound or reported: its spec, at least without the large fields, and its status.
    pub(crate) run: Option<Box<(TaskSpec, TaskStatus)>>,
}

impl From<Value> for DraftObject {
    fn from(json: Value) -> Self {
        Self {
            json,
            spec: OnceLock::new(),
            decoded: DecodedForms::default(),
        }
    }
}

impl Deref for DraftObject {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.json
    }
}

impl DraftObject {
    /// Returns the typed form. Fails as [`decode`] does.
    pub(crate) fn typed<T: TypedObject>(&self) -> Result<&T, StatusError> {
        let cell = &self.decoded.typed;
        if cell.get().is_none() {
            _ = cell.set(Box::new(decode::<T>(&self.json)?));
        }
        let typed = cell.get().and_then(|typed| typed.downcast_ref());
        Ok(typed.expect("an object has one type"))
    }

    /// Returns the spec of a Stoa kind.
    ///
    /// # Errors
    /// The decoder's message. After `plugins/decodable.rs`, this fails only for a spec that is absent, or
    /// that the write leaves unchanged.
    pub(crate) fn spec<Spec: DeserializeOwned + Any + Send + Sync>(
        &self,
    ) -> serde_json::Result<&Spec> {
        if self.spec.get().is_none() {
            #[cfg(test)]
            crate::testing::count(std::any::type_name::<Spec>());
            let spec: Spec = codec::from_value_with_path(&self.json["spec"])?;
            _ = self.spec.set(Box::new(spec));
        }
        let spec = self.spec.get().and_then(|spec| spec.downcast_ref());
        Ok(spec.expect("a spec has one type"))
    }

    /// Changes the typed form, and updates the JSON with [`encode_into`]. Fails as [`decode`] does.
    pub(crate) fn edit<T: TypedObject, R>(
        &mut self,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, StatusError> {
        self.spec.take();
        let typed = std::mem::take(&mut self.decoded).into_typed();
        let mut typed = typed.map_or_else(|| decode(&self.json).map(Box::new), Ok)?;
        let result = change(&mut typed);
        encode_into(&mut self.json, &*typed);
        _ = self.decoded.typed.set(typed);
        Ok(result)
    }

    /// Returns the JSON for a change, and drops what was computed from it.
    pub(crate) fn json_mut(&mut self) -> &mut Value {
        self.spec.take();
        self.decoded = DecodedForms::default();
        &mut self.json
    }

    /// Returns the JSON for a change of `managedFields`, `generation`, or the identity of a copied Pod. No
    /// later rule reads these in the typed form, so it is kept.
    pub(crate) fn bookkeeping_mut(&mut self) -> &mut Value {
        &mut self.json
    }

    pub(crate) fn into_json(self) -> Value {
        self.json
    }
}

impl DecodedForms {
    /// Returns the typed form, if a step has needed it.
    pub(crate) fn into_typed<T: TypedObject>(self) -> Option<Box<T>> {
        let typed = self.typed.into_inner()?;
        Some(typed.downcast().expect("an object has one type"))
    }
}

/// Decodes an object into its type.
///
/// # Errors
/// 400 with the decoder's message.
pub fn decode<T: Resource + DeserializeOwned>(object: &Value) -> Result<T, StatusError> {
    #[cfg(test)]
    crate::testing::count(T::KIND);
    codec::from_value_with_path(object)
        .map_err(|error| StatusError::undecodable(T::KIND, T::VERSION, &error.to_string()))
}

/// Replaces `object` with `typed`, of whose metadata it takes only labels and annotations.
pub(crate) fn encode_into(object: &mut Value, typed: &impl Serialize) {
    replace_content(object, json!(typed));
}

fn replace_content(object: &mut Value, content: Value) {
    let metadata = object["metadata"].take();
    *object = content;
    let mut changed = std::mem::replace(&mut object["metadata"], metadata);
    for field in ["labels", "annotations"] {
        match changed.get_mut(field) {
            Some(entries) => metadata::map_mut(object).insert(field.into(), entries.take()),
            None => metadata::map_mut(object).remove(field),
        };
    }
}
