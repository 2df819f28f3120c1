//! A staged transaction (optimistic concurrency): a view of the store plus planned changes. Every
//! read becomes a guard, so a plan that was made on a stale view cannot be committed.

mod commit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::value_budget;
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};
use stoa_store::{KvItem, StoreView};

pub use self::commit::PreparedCommit;
use crate::draft::DecodedForms;
use crate::launches::PlannedLaunches;
use crate::vault::Vault;
use crate::vault::seal::DataKey;

/// Largest stored object: etcd's limit.
pub(crate) const OBJECT_BYTES_MAX: usize = 1_572_864;

/// A view, and the changes staged on top of it.
#[derive(Debug)]
pub struct StagedTxn {
    view: StoreView,
    touched: BTreeMap<Bytes, TouchedKey>,
    /// Keys in the order in which they were first written.
    written: Vec<Bytes>,
    epochs: Vec<u64>,
    /// The epoch of the allocator that has allowed the launches.
    allocator_epoch: Option<u64>,
    /// What the accepts among the changes launch.
    pub launches: PlannedLaunches,
    /// Whether new objects may go without `managedFields`, if the log entry is too large otherwise.
    pub may_omit_managed_fields: bool,
    vault: Arc<Vault>,
    /// The stored bytes of namespaces that have a limit, with the writes admitted so far.
    namespace_bytes: BTreeMap<String, usize>,
}

#[derive(Debug)]
struct TouchedKey {
    before: Option<KvItem>,
    after: StagedValue,
    written: bool,
    /// A state that is stored before `after`, as a revision of its own.
    interim: Option<StagedValue>,
    /// What admission has computed from `after`.
    decoded: DecodedForms,
}

#[derive(Clone, Debug)]
enum StagedValue {
    /// Unchanged, and not parsed yet.
    Unread,
    /// Unchanged, and parsed.
    Parsed(Option<Arc<Value>>),
    Put(Arc<Value>),
    /// Changed, and in its stored form already.
    Encoded(KvItem),
    Removed,
}

impl StagedTxn {
    /// Starts with no staged changes.
    #[must_use]
    pub fn new(view: StoreView) -> Self {
        Self {
            view,
            touched: BTreeMap::new(),
            written: Vec::new(),
            epochs: Vec::new(),
            allocator_epoch: None,
            launches: PlannedLaunches::default(),
            may_omit_managed_fields: false,
            vault: Arc::default(),
            namespace_bytes: BTreeMap::new(),
        }
    }

    /// Sets the vault that encrypts objects.
    #[must_use]
    pub fn with_vault(mut self, vault: &Arc<Vault>) -> Self {
        self.vault = Arc::clone(vault);
        self
    }

    /// The vault that encrypts and decrypts objects.
    #[must_use]
    pub fn vault(&self) -> &Vault {
        &self.vault
    }

    /// Returns true if an object must be encrypted and no data key exists yet.
    pub fn needs_data_key(&mut self) -> bool {
        let seals = self.has_encrypted_writes();
        seals && self.touch(&keys::data_keys()).before.is_none()
    }

    fn has_encrypted_writes(&self) -> bool {
        self.written.iter().any(|key| {
            let put = self.touched.get(key).map(|touched| &touched.after);
            self.vault.covers(key)
                && matches!(put, Some(StagedValue::Put(_) | StagedValue::Encoded(_)))
        })
    }

    /// Returns the data key for staged objects, or `None` if none must be encrypted. Guards the
    /// commit on the key ring.
    fn data_key(&mut self) -> Result<Option<Arc<DataKey>>, StatusError> {
        if !self.has_encrypted_writes() {
            return Ok(None);
        }
        let vault = Arc::clone(&self.vault);
        let ring = self.touch(&keys::data_keys()).before.as_ref();
        let ring =
            ring.ok_or_else(|| StatusError::unavailable("there is no data key yet: try again"))?;
        vault.primary(ring).map(Some)
    }

    /// The underlying view.
    #[must_use]
    pub fn view(&self) -> &StoreView {
        // The caller may read any resource.
        #[cfg(test)]
        crate::testing::record_read(b"/*/*/");
        &self.view
    }

    /// Reads the object with this key, and guards the commit on its revision.
    pub fn read(&mut self, key: &Bytes) -> Option<Arc<Value>> {
        let touched = self.touch(key);
        match &touched.after {
            StagedValue::Unread => {
                let parsed = touched.before.as_ref().map(object::decode).map(Arc::new);
                touched.after = StagedValue::Parsed(parsed.clone());
                parsed
            }
            StagedValue::Parsed(object) => object.clone(),
            StagedValue::Put(object) => Some(Arc::clone(object)),
            StagedValue::Encoded(item) => {
                let parsed = Arc::new(object::decode(item));
                touched.after = StagedValue::Put(Arc::clone(&parsed));
                Some(parsed)
            }
            StagedValue::Removed => None,
        }
    }

    /// Like `read`, but returns the stored form. An object that this plan creates has revision 0.
    pub(crate) fn read_encoded(&mut self, key: &Bytes) -> Option<KvItem> {
        self.touch(key).item(key)
    }

    /// Like `put`, for an object in its stored form.
    pub(crate) fn put_encoded(&mut self, key: &Bytes, value: Bytes) {
        let touched = self.touch(key);
        let mod_revision = match &touched.after {
            StagedValue::Put(object) => revision_of(object),
            StagedValue::Encoded(item) => item.mod_revision,
            StagedValue::Unread | StagedValue::Parsed(_) => {
                touched.before.as_ref().map_or(0, |it| it.mod_revision)
            }
            StagedValue::Removed => 0,
        };
        self.write(
            key,
            StagedValue::Encoded(staged_item(key, value, mod_revision)),
        );
    }

    /// Reads some fields of the object with this key, including staged changes, without adding a
    /// guard. For checks over many objects that change all the time.
    #[must_use]
    pub fn peek<T: DeserializeOwned>(&self, key: &Bytes) -> Option<T> {
        #[cfg(test)]
        crate::testing::record_read(key);
        match self.touched.get(key).map(|touched| &touched.after) {
            Some(StagedValue::Put(object)) => codec::from_value::<T>(object).ok(),
            Some(StagedValue::Encoded(item)) => object::decode_as(&item.value),
            Some(StagedValue::Removed) => None,
            Some(StagedValue::Unread | StagedValue::Parsed(_)) | None => {
                let item = self.vault.open(self.view.get(key)?);
                object::decode_as(&item.value)
            }
        }
    }

    /// True if the key exists, including staged changes. Adds no guard.
    #[must_use]
    pub fn exists(&self, key: &Bytes) -> bool {
        #[cfg(test)]
        crate::testing::record_read(key);
        match self.touched.get(key).map(|touched| &touched.after) {
            Some(StagedValue::Put(_) | StagedValue::Encoded(_)) => true,
            Some(StagedValue::Removed) => false,
            Some(StagedValue::Unread | StagedValue::Parsed(_)) | None => {
                self.view.revision_of(key).is_some()
            }
        }
    }

    /// True if the key was last changed at this revision; none means that it does not exist. Guards
    /// the commit like a read, but parses nothing.
    pub fn is_at(&mut self, key: &Bytes, revision: Option<u64>) -> bool {
        let touched = self.touch(key);
        let present = touched.before.as_ref().map(|item| item.mod_revision);
        !touched.written && present == revision
    }

    /// Plans to store the object. Its resourceVersion, if it has one, is that of the version read.
    pub fn put(&mut self, key: &Bytes, object: Value) {
        self.write(key, StagedValue::Put(Arc::new(object)));
    }

    /// Returns the decoded forms of a staged object, which every write of its key resets.
    pub(crate) fn decoded_mut(&mut self, key: &Bytes) -> &mut DecodedForms {
        &mut self.touch(key).decoded
    }

    /// Gives the object's staged state a revision of its own, so that watchers see it even though
    /// the plan goes on to remove the object.
    pub(crate) fn keep_revision(&mut self, key: &Bytes) {
        let touched = self.touch(key);
        if touched.before.is_some() {
            touched.interim = Some(touched.after.clone());
        }
    }

    /// Plans to remove the object.
    pub fn remove(&mut self, key: &Bytes) {
        self.write(key, StagedValue::Removed);
    }

    /// The keys that the plan writes, in order, each with its new object. That is `None` if it is
    /// removed, or was staged with `put_encoded`.
    pub fn writes(&self) -> impl Iterator<Item = (&Bytes, Option<&Value>)> {
        self.written
            .iter()
            .map(|key| match &self.touched[key].after {
                StagedValue::Put(object) => (key, Some(&**object)),
                StagedValue::Removed
                | StagedValue::Encoded(_)
                | StagedValue::Unread
                | StagedValue::Parsed(_) => (key, None),
            })
    }

    /// Counts a write towards the stored bytes of its namespace, and returns them as they were before.
    pub(crate) fn add_namespace_bytes(
        &mut self,
        namespace: &str,
        added: usize,
        stored: fn(&StoreView, &str) -> usize,
    ) -> usize {
        let total = self.namespace_bytes.entry(namespace.to_owned());
        let total = total.or_insert_with(|| stored(&self.view, namespace));
        *total += added;
        *total - added
    }

    /// Returns the number of values of an object that the plan has decoded.
    pub(crate) fn decoded_values(&self, key: &Bytes) -> usize {
        match self.touched.get(key).map(|it| (&it.after, &it.before)) {
            Some((StagedValue::Put(object) | StagedValue::Parsed(Some(object)), _)) => {
                value_budget::count(object)
            }
            Some((StagedValue::Removed, Some(item))) => value_budget::count_json(&item.value),
            Some(_) | None => 0,
        }
    }

    /// True if the plan writes this key.
    #[must_use]
    pub(crate) fn is_written(&self, key: &Bytes) -> bool {
        self.touched.get(key).is_some_and(|touched| touched.written)
    }

    /// Guards the commit by the leader's epoch.
    pub(crate) fn require_epoch(&mut self, epoch: u64) {
        self.epochs.push(epoch);
    }

    /// Guards the commit by the allocator that has allowed the launches, because the next one does not know
    /// of them. Within an epoch, it starts by writing its Lease.
    pub fn require_allocator(&mut self, epoch: u64) {
        let (namespace, name) = stoa_manifests::wire::CONTROLLERS_LEASE;
        self.touch(&keys::object(
            "coordination.k8s.io",
            "leases",
            Some(namespace),
            name,
        ));
        self.allocator_epoch = Some(epoch);
    }

    /// Keys with this prefix, including planned changes.
    #[must_use]
    pub fn keys(&self, prefix: &[u8]) -> Vec<Bytes> {
        #[cfg(test)]
        crate::testing::record_read(prefix);
        let mut keys: BTreeSet<Bytes> = self.view.keys(prefix).map(|(key, _)| key).collect();
        let touched = self.touched.range(Bytes::copy_from_slice(prefix)..);
        for (key, touched) in touched.take_while(|(key, _)| key.starts_with(prefix)) {
            match touched.after {
                StagedValue::Put(_) | StagedValue::Encoded(_) => _ = keys.insert(key.clone()),
                StagedValue::Removed => _ = keys.remove(key),
                StagedValue::Unread | StagedValue::Parsed(_) => {}
            }
        }
        keys.into_iter().collect()
    }

    /// Returns the objects with this prefix in key order, including staged changes. Adds no guard.
    pub(crate) fn list(&self, prefix: &[u8]) -> Vec<KvItem> {
        let keys = self.keys(prefix);
        keys.iter().filter_map(|key| self.peek_item(key)).collect()
    }

    /// Like `keys`, but lazy, and without staged changes.
    pub(crate) fn stored_keys(&self, prefix: &[u8]) -> impl Iterator<Item = Bytes> {
        #[cfg(test)]
        crate::testing::record_read(prefix);
        self.view.keys(prefix).map(|(key, _)| key)
    }

    fn peek_item(&self, key: &Bytes) -> Option<KvItem> {
        let Some(touched) = self.touched.get(key) else {
            return self.view.get(key).map(|item| self.vault.open(item));
        };
        let mut item = touched.item(key)?;
        item.create_revision = match &touched.before {
            Some(before) => before.create_revision,
            // The newest default class wins, so new objects follow the stored ones in their order.
            None => {
                let position = self.written.iter().position(|written| written == key)?;
                self.view.revision() + 1 + position as u64
            }
        };
        Some(item)
    }

    fn touch(&mut self, key: &Bytes) -> &mut TouchedKey {
        #[cfg(test)]
        crate::testing::record_read(key);
        let view = &self.view;
        let vault = &self.vault;
        self.touched
            .entry(key.clone())
            .or_insert_with(|| TouchedKey {
                before: view.get(key).map(|item| vault.open(item)),
                after: StagedValue::Unread,
                written: false,
                interim: None,
                decoded: DecodedForms::default(),
            })
    }

    fn write(&mut self, key: &Bytes, after: StagedValue) {
        let touched = self.touch(key);
        touched.after = after;
        touched.decoded = DecodedForms::default();
        if !std::mem::replace(&mut touched.written, true) {
            self.written.push(key.clone());
        }
    }

    /// Returns the object for the response to a dry run.
    #[must_use]
    pub fn preview(&self, key: &Bytes) -> ResponseObject {
        match self
            .touched
            .get(key)
            .map(|touched| (&touched.after, &touched.before))
        {
            Some((StagedValue::Put(object), _)) => ResponseObject::Value((**object).clone()),
            Some((StagedValue::Encoded(item), _)) => ResponseObject::Value(object::decode(item)),
            Some((StagedValue::Unread | StagedValue::Parsed(_), Some(item))) => {
                ResponseObject::Stored(item.clone())
            }
            Some((StagedValue::Unread | StagedValue::Parsed(_) | StagedValue::Removed, _))
            | None => ResponseObject::Value(Value::Null),
        }
    }
}

impl TouchedKey {
    fn item(&self, key: &Bytes) -> Option<KvItem> {
        match &self.after {
            StagedValue::Unread | StagedValue::Parsed(_) => self.before.clone(),
            StagedValue::Encoded(item) => Some(item.clone()),
            StagedValue::Put(object) => Some(staged_item(
                key,
                object::encode(object),
                revision_of(object),
            )),
            StagedValue::Removed => None,
        }
    }
}

fn revision_of(object: &Value) -> u64 {
    let version = metadata::text(object, "resourceVersion");
    version.parse().unwrap_or(0)
}

pub(crate) fn staged_item(key: &Bytes, value: Bytes, mod_revision: u64) -> KvItem {
    KvItem {
        key: key.clone(),
        value,
        mod_revision,
        create_revision: 0,
        version: 0,
    }
}
