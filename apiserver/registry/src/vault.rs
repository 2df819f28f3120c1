//! Encryption at rest. Objects of some kinds are encrypted (sealed) before they are stored and
//! decrypted (opened) when they are read. The Raft log, state files, snapshots and replication
//! contain only ciphertext; the API uses the plain layout of `object.rs`.
//!
//! For other kinds, a read costs one byte comparison and a write one prefix comparison. Random
//! numbers are drawn only here, for new data keys.

pub(crate) mod ring;

pub mod roots;

pub mod seal;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use stoa_store::{KeyChange, KvItem, ReplicatedStore, StoreView};

use ring::KeyRing;
use roots::RootKeys;
use seal::{DataKey, SECRET_BYTES};
use stoa_objects::keys;
use stoa_objects::status::StatusError;

/// Kinds that can be encrypted. All their readers go through this module.
pub const KINDS: [&str; 2] = ["secrets", "configmaps"];

/// Encrypts and decrypts objects (envelope encryption). The store contains the data keys, wrapped
/// by root keys that only replicas have.
#[derive(Debug, Default)]
pub struct Vault {
    store: Option<ReplicatedStore>,
    roots: RootKeys,
    /// Key prefixes of the encrypted kinds.
    prefixes: Vec<Bytes>,
    data_keys: RwLock<UnwrappedKeys>,
}

/// The data keys from the latest ring.
#[derive(Debug, Default)]
struct UnwrappedKeys {
    revision: u64,
    primary: u32,
    keys: BTreeMap<u32, Arc<DataKey>>,
}

/// This replica lacks the root key that wraps the data keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key of Secrets is wrapped by root {0}, which this replica does not have")]
pub struct MissingRoot(pub String);

impl Vault {
    /// A vault for kinds of the core group, given by their plurals.
    #[must_use]
    pub fn new(store: ReplicatedStore, roots: RootKeys, plurals: &[String]) -> Self {
        let prefixes = plurals
            .iter()
            .map(|plural| keys::resource_prefix("", plural));
        Self {
            store: Some(store),
            roots,
            prefixes: prefixes.collect(),
            data_keys: RwLock::default(),
        }
    }

    /// Also encrypts the records under this key prefix.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &'static str) -> Self {
        self.prefixes.push(prefix.into());
        self
    }

    /// A vault without a store, which decrypts with the data keys of this ring.
    ///
    /// # Errors
    /// 500 if the root keys cannot unwrap it.
    pub fn for_ring(roots: RootKeys, ring: &KvItem) -> Result<Self, StatusError> {
        let vault = Self {
            roots,
            ..Self::default()
        };
        vault.cache_keys(vault.unwrap(ring)?);
        Ok(vault)
    }

    /// Returns true if the object with this key is encrypted when it is written.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The key prefixes of the encrypted kinds.
    #[must_use]
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// The root keys, which a joining server also gets.
    #[must_use]
    pub fn roots(&self) -> &RootKeys {
        &self.roots
    }

    /// Checks that this replica can unwrap all data keys.
    ///
    /// # Errors
    /// The missing root key.
    pub fn check(&self, view: &StoreView) -> Result<(), MissingRoot> {
        let Some(item) = view.get(&keys::data_keys()) else {
            return Ok(());
        };
        let ring = KeyRing::parse(&item.value).unwrap_or_default();
        ring.unwrap(&self.roots)
            .map(|_keys| ())
            .map_err(MissingRoot)
    }

    /// Decrypts an object. One that is not encrypted is returned unchanged.
    #[must_use]
    pub fn open(&self, item: KvItem) -> KvItem {
        if item.value.first() != Some(&seal::LAYOUT) {
            return item;
        }
        match self.open_value(&item.key, &item.value) {
            Some(value) => KvItem { value, ..item },
            None => {
                let key = String::from_utf8_lossy(&item.key).into_owned();
                tracing::error!(%key, "cannot decrypt an object: its data key is missing, or it is corrupt");
                item
            }
        }
    }

    /// Decrypts what a data key has sealed for this store key.
    #[must_use]
    pub fn open_value(&self, store_key: &[u8], sealed: &[u8]) -> Option<Bytes> {
        self.key(seal::key_id(sealed)?)?.open(store_key, sealed)
    }

    /// Returns the change with its objects decrypted.
    #[must_use]
    pub fn open_change(&self, change: Arc<KeyChange>) -> Arc<KeyChange> {
        let sealed = |item: &Option<KvItem>| {
            item.as_ref()
                .is_some_and(|item| item.value.first() == Some(&seal::LAYOUT))
        };
        if !sealed(&change.old) && !sealed(&change.new) {
            return change;
        }
        let mut change = (*change).clone();
        change.old = change.old.map(|item| self.open(item));
        change.new = change.new.map(|item| self.open(item));
        Arc::new(change)
    }

    /// The data key for new objects, from the stored ring.
    ///
    /// # Errors
    /// 500 if this replica cannot unwrap it.
    pub fn primary(&self, ring: &KvItem) -> Result<Arc<DataKey>, StatusError> {
        let found = |known: &UnwrappedKeys| known.keys.get(&known.primary).cloned();
        {
            let known = self
                .data_keys
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            if known.revision == ring.mod_revision
                && let Some(key) = found(&known)
            {
                return Ok(key);
            }
        }
        let fresh = self.unwrap(ring)?;
        let key = found(&fresh);
        self.cache_keys(fresh);
        key.ok_or_else(|| StatusError::internal("the ring of data keys has no primary key"))
    }

    /// Returns the ring with a new primary key, or the cluster's first ring if there is none.
    ///
    /// # Errors
    /// 500 if the current ring cannot be unwrapped.
    pub fn next_ring(
        &self,
        present: Option<&KvItem>,
        secret: &[u8; SECRET_BYTES],
    ) -> Result<KeyRing, StatusError> {
        let ring = present.map(|item| KeyRing::parse(&item.value));
        let ring = match ring {
            None => KeyRing::default(),
            Some(Some(ring)) => ring,
            Some(None) => return Err(StatusError::internal("the ring of data keys is damaged")),
        };
        ring.with_new_primary(secret, &self.roots)
            .map_err(|root| StatusError::internal(MissingRoot(root)))
    }

    /// Returns true unless the stored value is encrypted with this key.
    #[must_use]
    pub fn is_stale(&self, value: &[u8], primary: &DataKey) -> bool {
        value.first() != Some(&seal::LAYOUT) || seal::key_id(value) != Some(primary.id())
    }

    fn key(&self, id: u32) -> Option<Arc<DataKey>> {
        let known = |vault: &Self| {
            let known = vault
                .data_keys
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            known.keys.get(&id).cloned()
        };
        if let Some(key) = known(self) {
            return Some(key);
        }
        // A data key is always stored before anything that it encrypts.
        let ring = self.store.as_ref()?.view().get(&keys::data_keys())?;
        match self.unwrap(&ring) {
            Ok(fresh) => self.cache_keys(fresh),
            Err(failure) => tracing::error!(%failure, "the data keys cannot be used"),
        }
        known(self)
    }

    fn unwrap(&self, item: &KvItem) -> Result<UnwrappedKeys, StatusError> {
        let ring = KeyRing::parse(&item.value)
            .ok_or_else(|| StatusError::internal("the ring of data keys is damaged"))?;
        let keys = ring
            .unwrap(&self.roots)
            .map_err(|root| StatusError::internal(MissingRoot(root)))?;
        Ok(UnwrappedKeys {
            revision: item.mod_revision,
            primary: ring.primary(),
            keys: keys
                .into_iter()
                .map(|key| (key.id(), Arc::new(key)))
                .collect(),
        })
    }

    fn cache_keys(&self, fresh: UnwrappedKeys) {
        let mut known = self
            .data_keys
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if fresh.revision >= known.revision {
            *known = fresh;
        }
    }
}
