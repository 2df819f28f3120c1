//! `WatchedObjects`: the objects of the further kinds that a scheduler watches.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::core::{DynamicObject, ObjectMeta};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_client::{ListWatchUpdate, Reflector};
use stoa_manifests::codec;

/// A kind that [`crate::Driver::watch`] takes: a namespaced type of `k8s_openapi`, of [`crate::kinds`], or of
/// your own that derives `kube::CustomResource`.
pub trait WatchableObject:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> WatchableObject for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

type AnyObject = Box<dyn Any + Send + Sync>;

/// What the driver needs of a watched type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchedKind {
    pub(crate) id: TypeId,
    pub(crate) plural: fn() -> String,
    /// Takes the namespace.
    pub(crate) url_path: fn(&str) -> String,
    decode: fn(&Value) -> serde_json::Result<AnyObject>,
}

/// The objects by type and name.
#[derive(Debug, Default)]
pub(crate) struct WatchedObjects(BTreeMap<TypeId, Reflector<WatchedRecord, String>>);

#[derive(Debug)]
struct WatchedRecord(AnyObject);

/// Nothing reads which records have changed, so each version counts as new.
impl PartialEq for WatchedRecord {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

impl WatchedKind {
    pub(crate) fn of<K: WatchableObject>() -> Self {
        Self {
            id: TypeId::of::<K>(),
            plural: || K::plural(&()).into_owned(),
            url_path: |namespace| K::url_path(&(), Some(namespace)),
            decode: |json| Ok(Box::new(codec::from_value::<K>(json)?)),
        }
    }
}

impl WatchedObjects {
    /// Adds a kind whose first list is yet to come.
    pub(crate) fn add_kind(&mut self, kind: WatchedKind) {
        self.0.entry(kind.id).or_default();
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.0.values().all(Reflector::is_synced)
    }

    /// Applies an update. Returns a warning if its object is not of the type, and so counts as absent.
    pub(crate) fn apply(
        &mut self,
        kind: WatchedKind,
        update: &ListWatchUpdate<DynamicObject>,
    ) -> Option<String> {
        let mut warning = None;
        let decode = |object: &DynamicObject| match (kind.decode)(&json!(object)) {
            Ok(decoded) => Some(WatchedRecord(decoded)),
            Err(error) => {
                let plural = (kind.plural)();
                let name = object.name_any();
                warning = Some(format!("rounds do not show {plural}/{name}: {error}"));
                None
            }
        };
        self.0
            .entry(kind.id)
            .or_default()
            .apply_by(update, name, decode);
        warning
    }

    /// Adds or replaces an object without a watch.
    pub(crate) fn insert<K: WatchableObject>(&mut self, object: K) {
        let metadata = object.meta().clone();
        let update = ListWatchUpdate::Item(DynamicObject {
            types: None,
            metadata,
            data: Value::Null,
        });
        let objects = self.0.entry(TypeId::of::<K>()).or_default();
        objects.apply_by(&update, name, |_| Some(WatchedRecord(Box::new(object))));
    }

    pub(crate) fn all<K: WatchableObject>(&self) -> impl Iterator<Item = &K> {
        let objects = self.0.get(&TypeId::of::<K>()).into_iter();
        let records = objects.flat_map(|objects| objects.records().values());
        records.filter_map(|record| record.0.downcast_ref())
    }

    pub(crate) fn get<K: WatchableObject>(&self, name: &str) -> Option<&K> {
        let record = self.0.get(&TypeId::of::<K>())?.records().get(name)?;
        record.0.downcast_ref()
    }
}

fn name(metadata: &ObjectMeta) -> String {
    metadata.name.clone().unwrap_or_default()
}
