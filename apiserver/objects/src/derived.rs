//! Caches values that are computed from stored objects: the served kinds, the rules that roles grant, the
//! compiled webhooks and policies, the revocations. Each value is a function of the objects under one prefix.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use stoa_store::{KvItem, Revision, StoreView};

/// The key and revision of a stored object, which identify its content.
pub type KeyRevision = (Bytes, Revision);

/// A function of the objects under one prefix.
pub trait Derive: Sized {
    /// The parsed form of one object. It is reused until the object changes.
    type Part;

    /// The common prefix of the keys of these objects.
    fn prefix() -> Bytes;

    /// Parses one object.
    fn part(item: &KvItem) -> Self::Part;

    /// Computes the value from all parts, which come in key order.
    fn whole(parts: &[(KeyRevision, Arc<Self::Part>)]) -> Self;

    /// Returns the value after these changes, if that is cheaper than [`Self::whole`].
    fn updated(&self, _changes: &[PartChange<Self::Part>]) -> Option<Self> {
        None
    }
}

/// The parts of one object before and after a change.
#[derive(Debug)]
pub struct PartChange<P> {
    /// `None` if the object is new.
    pub old: Option<Arc<P>>,
    /// `None` if it was removed.
    pub new: Option<Arc<P>>,
}

/// Caches the value for the newest view that has been queried.
pub struct Derived<T: Derive> {
    prefix: Bytes,
    latest: RwLock<Option<DerivedSnapshot<T>>>,
}

struct DerivedSnapshot<T: Derive> {
    /// Revision of the oldest view that is known to have these parts.
    first_revision: Revision,
    /// Revision of the newest one.
    revision: AtomicU64,
    parts: Vec<(KeyRevision, Arc<T::Part>)>,
    value: Arc<T>,
}

impl<T: Derive> Derived<T> {
    /// Returns the value for a view. Old and new views may be queried in any order.
    #[must_use]
    pub fn at(&self, view: &StoreView) -> Arc<T> {
        if let Some(value) = self
            .read()
            .as_ref()
            .and_then(|latest| latest.at(view, &self.prefix))
        {
            return value;
        }
        let mut latest = self.latest.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have computed it meanwhile.
        if let Some(value) = latest
            .as_ref()
            .and_then(|latest| latest.at(view, &self.prefix))
        {
            return value;
        }
        if let Some(value) = latest
            .as_mut()
            .and_then(|it| it.advance(view, &self.prefix))
        {
            return value;
        }
        let made = DerivedSnapshot::of(view, &self.prefix, latest.as_ref());
        let value = Arc::clone(&made.value);
        // Most callers query the newest view, so an older one does not replace it.
        if latest
            .as_ref()
            .is_none_or(|latest| latest.revision() < view.revision())
        {
            *latest = Some(made);
        }
        value
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<DerivedSnapshot<T>>> {
        self.latest.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Derive> DerivedSnapshot<T> {
    /// Computes the value. Parts of unchanged objects are taken from `before`.
    fn of(view: &StoreView, prefix: &[u8], before: Option<&Self>) -> Self {
        let known = |key_revision: &KeyRevision| {
            let parts = &before?.parts;
            let place = parts
                .binary_search_by(|(known, _)| known.cmp(key_revision))
                .ok()?;
            Some(Arc::clone(&parts[place].1))
        };
        let read = |key_revision: &KeyRevision| {
            view.get(&key_revision.0)
                .map(|item| Arc::new(T::part(&item)))
        };
        let key_revisions = view.keys(prefix);
        let parts = key_revisions.filter_map(|key_revision| {
            let part = known(&key_revision).or_else(|| read(&key_revision))?;
            Some((key_revision, part))
        });
        let parts: Vec<_> = parts.collect();
        Self {
            first_revision: view.revision(),
            revision: AtomicU64::new(view.revision()),
            value: Arc::new(T::whole(&parts)),
            parts,
        }
    }

    fn at(&self, view: &StoreView, prefix: &[u8]) -> Option<Arc<T>> {
        let revision = view.revision();
        if !(self.first_revision..=self.revision()).contains(&revision) {
            if !self.is_current(view, prefix) {
                return None;
            }
            self.revision.fetch_max(revision, Ordering::Relaxed);
        }
        Some(Arc::clone(&self.value))
    }

    /// Applies the changes up to a newer view. Returns `None` if the view does not know them.
    fn advance(&mut self, view: &StoreView, prefix: &[u8]) -> Option<Arc<T>> {
        let changed = view.changed_since(self.revision())?;
        let changed = BTreeSet::from_iter(changed.filter(|key| key.starts_with(prefix)));
        let mut changes = Vec::new();
        for key in changed {
            let found = self
                .parts
                .binary_search_by(|((known, _), _)| known[..].cmp(key));
            let (Ok(place) | Err(place)) = found;
            let old = found.ok().map(|_| self.parts.remove(place).1);
            let new = view.get(key).map(|item| {
                let part = Arc::new(T::part(&item));
                let key_revision = (Bytes::copy_from_slice(key), item.mod_revision);
                self.parts.insert(place, (key_revision, Arc::clone(&part)));
                part
            });
            changes.push(PartChange { old, new });
        }
        let updated = self.value.updated(&changes);
        self.value = Arc::new(updated.unwrap_or_else(|| T::whole(&self.parts)));
        self.first_revision = view.revision();
        self.revision = view.revision().into();
        Some(Arc::clone(&self.value))
    }

    /// True if the view has the same objects. Most writes change none of them.
    fn is_current(&self, view: &StoreView, prefix: &[u8]) -> bool {
        if let Some(mut changed) = view.changed_since(self.revision()) {
            return !changed.any(|key| key.starts_with(prefix));
        }
        let mut key_revisions = self.parts.iter().map(|(key_revision, _)| key_revision);
        let same = view
            .keys(prefix)
            .all(|seen| key_revisions.next() == Some(&seen));
        same && key_revisions.next().is_none()
    }

    fn revision(&self) -> Revision {
        self.revision.load(Ordering::Relaxed)
    }
}

impl<T: Derive> Default for Derived<T> {
    fn default() -> Self {
        Self {
            prefix: T::prefix(),
            latest: RwLock::default(),
        }
    }
}

impl<T: Derive> fmt::Debug for Derived<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revision = self.read().as_ref().map(DerivedSnapshot::revision);
        f.debug_struct("Derived")
            .field("prefix", &self.prefix)
            .field("revision", &revision)
            .finish_non_exhaustive()
    }
}
