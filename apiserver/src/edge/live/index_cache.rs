//! The indexes that readers share. One is built by its first reader, and dropped when it has had no
//! reader for a minute or two.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::FutureExt;
use stoa_objects::keys;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_store::{KvItem, ReplicatedStore, Revision, StoreView};
use tokio::runtime::Handle;

use super::LiveState;
use crate::engine::ApiEngine;
use crate::object_index::{ChangedKeys, ObjectIndex, SyncedIndex};

/// An index that had no reader during a whole such interval is dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The most indexes without a reader. A search makes one for each key press.
const UNUSED_MAX: usize = 32;

/// The most entries in all indexes of a cache, at about 200 bytes each.
const ENTRIES_MAX: usize = 1_000_000;

/// An index up to this size is never refused, so that large views cannot block small ones.
const SMALL_ENTRIES_MAX: usize = 1_000;

/// After more changes than this, an index finds its stale keys by their revisions.
const HISTORY_CHANGES_MAX: u64 = 20_000;

/// The indexes of one type.
#[derive(Debug)]
pub(crate) struct IndexCache<I>(Arc<Mutex<CachedIndexes<I>>>);

/// The most recently opened one is last.
type CachedIndexes<I> = Vec<CachedIndex<I>>;

#[derive(Debug)]
struct CachedIndex<I> {
    id: String,
    index: Arc<SharedIndex<I>>,
}

/// One index.
#[derive(Debug)]
pub(crate) struct SharedIndex<I> {
    pub(crate) resource: Arc<ResourceDescriptor>,
    state: Arc<tokio::sync::Mutex<SyncedIndex<I>>>,
    entries: AtomicUsize,
    /// How often it was opened.
    opened: AtomicUsize,
    cache: Weak<Mutex<CachedIndexes<I>>>,
}

impl<I> Default for IndexCache<I> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<I: ObjectIndex> IndexCache<I> {
    /// Returns the index of a list, for a type that has only one for each.
    pub(crate) fn open_default(
        &self,
        resource: &Arc<ResourceDescriptor>,
        namespace: Option<&str>,
    ) -> Arc<SharedIndex<I>>
    where
        I: Default,
    {
        self.open((resource, namespace), "", I::default)
    }

    /// Returns the index of a list. `variant` distinguishes the indexes of the same list.
    pub(super) fn open(
        &self,
        (resource, namespace): (&Arc<ResourceDescriptor>, Option<&str>),
        variant: &str,
        empty: impl FnOnce() -> I,
    ) -> Arc<SharedIndex<I>> {
        let prefix = keys::list_prefix(resource, namespace);
        let version = resource.api_version();
        let definition = resource.crd_revision;
        let id = format!("{prefix:?} {version} {definition:?} {variant}");
        let mut all = lock(&self.0);
        let index = match all.iter().position(|one| one.id == id) {
            Some(at) => all.remove(at).index,
            None => {
                let index = Arc::new(SharedIndex {
                    resource: Arc::clone(resource),
                    state: Arc::new(SyncedIndex::new(empty(), prefix).into()),
                    entries: AtomicUsize::new(0),
                    opened: AtomicUsize::new(0),
                    cache: Arc::downgrade(&self.0),
                });
                tokio::spawn(expire(Arc::downgrade(&index)));
                index
            }
        };
        index.opened.fetch_add(1, Ordering::Relaxed);
        all.push(CachedIndex {
            id,
            index: Arc::clone(&index),
        });
        while all.iter().filter(|one| one.is_unused()).count() > UNUSED_MAX {
            evict(&mut all, |_| true);
        }
        index
    }
}

impl<I> CachedIndex<I> {
    fn is_unused(&self) -> bool {
        Arc::strong_count(&self.index) == 1
    }
}

impl<I: ObjectIndex> SharedIndex<I> {
    /// Brings the index up to date, and calls `read` with it on a blocking thread. If the caller is
    /// cancelled, the next one continues its work.
    ///
    /// # Errors
    /// 429 if the indexes have become too large, 500 if a conversion webhook fails.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        engine: &ApiEngine,
        live: &LiveState,
        mut changed: Option<ChangedKeys>,
        read: impl FnOnce(&I, &StoreView) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        while changed.is_some() || !state.is_current() {
            if !state.is_current() {
                self.check_capacity(state.index.keys().len())?;
            }
            let engine = engine.clone();
            let resource = Arc::clone(&self.resource);
            let changed = changed.take();
            let step = move || {
                let recent = match changed {
                    Some(ChangedKeys::Unknown) => recent_changes(engine.store(), state.revision()),
                    Some(ChangedKeys::Listed(_)) | None => None,
                };
                let view = engine.store().view();
                if let Some(changed) = recent.or(changed) {
                    state.invalidate(changed, &view);
                }
                let mut batch = state.next_batch(&view);
                if state.index.reads_values() {
                    batch.items = served_items(&engine, &resource, batch.items)?;
                }
                state.apply(&batch);
                Ok::<_, StatusError>(state)
            };
            state = live.run(&self.resource, step).await??;
            self.entries.store(state.entries(), Ordering::Relaxed);
        }
        let view = engine.store().view();
        let read = move || read(&state.index, &view);
        live.run(&self.resource, read).await
    }

    /// Evicts unused indexes while the cache is too large. If that is not enough, an index that
    /// holds `own` objects must not grow.
    fn check_capacity(&self, own: usize) -> Result<(), StatusError> {
        let cache = self.cache.upgrade().unwrap_or_default();
        let mut all = lock(&cache);
        let entries = |one: &CachedIndex<I>| one.index.entries.load(Ordering::Relaxed);
        let is_full = |all: &CachedIndexes<I>| all.iter().map(entries).sum::<usize>() > ENTRIES_MAX;
        while is_full(&all) && evict(&mut all, |_| true) {}
        if is_full(&all) && own > SMALL_ENTRIES_MAX {
            return Err(StatusError::too_many_requests(format!(
                "the open views of this server have over {ENTRIES_MAX} objects together; \
                 choose a namespace or a selector, or try again later"
            )));
        }
        Ok(())
    }
}

/// Reads the changes after a revision from the store's history, if they are few. That is cheaper
/// than a pass over all keys.
fn recent_changes(store: &ReplicatedStore, after: Revision) -> Option<ChangedKeys> {
    let now = store.view().revision();
    let is_recent = after > 0 && now.saturating_sub(after) <= HISTORY_CHANGES_MAX;
    if !is_recent {
        return None;
    }

    let mut cursor = store.changes(after).ok()?;
    let mut keys = Vec::new();
    while cursor.position() < now {
        let changes = cursor.next().now_or_never()?.ok()?;
        keys.extend(changes.iter().map(|one| (one.key.clone(), one.revision)));
    }
    Some(ChangedKeys::Listed(keys))
}

/// Decrypts stored objects, and converts them to the resource's version. Blocks.
///
/// # Errors
/// 500 if a conversion webhook fails.
pub(crate) fn served_items(
    engine: &ApiEngine,
    resource: &Arc<ResourceDescriptor>,
    items: Vec<KvItem>,
) -> Result<Vec<KvItem>, StatusError> {
    let items = items.into_iter().map(|item| engine.vault().open(item));
    Handle::current().block_on(engine.convert_items(resource, items.collect()))
}

/// Evicts the index once it has had no reader for a whole interval.
async fn expire<I: ObjectIndex>(index: Weak<SharedIndex<I>>) -> Option<()> {
    let cache = index.upgrade()?.cache.clone();
    let mut unused_at = None;
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let opened = index.upgrade()?.opened.load(Ordering::Relaxed);
        if unused_at == Some(opened) {
            let is_it = |one: &CachedIndex<I>| Arc::as_ptr(&one.index) == index.as_ptr();
            evict(&mut lock(&*cache.upgrade()?), is_it);
        }
        unused_at = (index.strong_count() == 1).then_some(opened);
    }
}

/// Drops the first unused index that is `wanted`. Returns false if there is none.
fn evict<I: ObjectIndex>(
    all: &mut CachedIndexes<I>,
    wanted: impl Fn(&CachedIndex<I>) -> bool,
) -> bool {
    let at = all.iter().position(|one| one.is_unused() && wanted(one));
    let evicted = at.map(|at| all.remove(at));
    // Freeing 100,000 entries takes milliseconds.
    evicted
        .map(|one| tokio::task::spawn_blocking(move || drop(one)))
        .is_some()
}

/// Every update is a single call, so the list is consistent after a panic.
fn lock<I>(all: &Mutex<CachedIndexes<I>>) -> MutexGuard<'_, CachedIndexes<I>> {
    all.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::pools::PoolIndex;

    #[tokio::test]
    async fn indexes_are_shared_and_only_unused_ones_are_evicted() {
        let cache = IndexCache::default();
        let resource = Arc::default();
        let open = |variant: &str| cache.open((&resource, None), variant, PoolIndex::default);
        let used = open("used");
        let large = open("large");
        for variant in 0..2 * UNUSED_MAX {
            open(&variant.to_string());
        }
        assert_eq!(lock(&cache.0).len(), UNUSED_MAX + 3);
        assert!(Arc::ptr_eq(&used, &open("used")));

        large.entries.store(ENTRIES_MAX + 1, Ordering::Relaxed);
        assert!(used.check_capacity(SMALL_ENTRIES_MAX).is_ok());
        let refused = used.check_capacity(SMALL_ENTRIES_MAX + 1);
        assert_eq!(refused.unwrap_err().code(), 429);
        drop(large);
        assert!(used.check_capacity(SMALL_ENTRIES_MAX + 1).is_ok());
        assert_eq!(lock(&cache.0).len(), 1);
    }
}
