//! Evicts values from memory to a generation's files, from which readers then load them.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::archive::{DecodedBlock, value_offsets};
use crate::edge::state::manifest::GenerationManifest;
use crate::edge::state::reader::StateFileReader;
use crate::edge::state::{ChangedKeys, GenerationError};
use crate::faults::Faults;
use crate::image::StateImage;
use crate::slot::{ItemRevisions, ResidentValue};
use crate::values::{OnValueReadError, ReadAt, ValueFile, value_budget};

/// Values to examine between two throttling sleeps.
const EVICT_BATCH: usize = 4096;

/// The owner of files that belong to no generation. The next checkpoint takes over their values.
const TEMPORARY_OWNER: u64 = u64::MAX;

/// The memory budget for values, and the callback for an unreadable value.
#[derive(Clone)]
pub(crate) struct ValueMemoryPolicy {
    pub(crate) bytes_max: u64,
    /// The keys whose values go to disk even within the budget.
    pub(crate) cold_prefixes: &'static [&'static [u8]],
    pub(crate) on_read_error: OnValueReadError,
    /// Drops values that went to disk.
    pub(crate) drop_freed: Arc<dyn Fn(Vec<ResidentValue>) + Send + Sync>,
}

impl Default for ValueMemoryPolicy {
    /// All values stay in memory.
    fn default() -> Self {
        Self {
            bytes_max: u64::MAX,
            cold_prefixes: &[],
            on_read_error: Arc::new(|_unread| {}),
            drop_freed: Arc::new(drop),
        }
    }
}

impl ValueMemoryPolicy {
    /// No value stays in memory once a file has it. This suits work that reads each value once.
    pub(crate) fn on_disk() -> Self {
        Self {
            bytes_max: 0,
            ..Self::default()
        }
    }

    pub(super) fn is_cold(&self, key: &[u8]) -> bool {
        self.cold_prefixes
            .iter()
            .any(|prefix| key.starts_with(prefix))
    }

    /// Opens a file that holds values only until a checkpoint has them.
    pub(super) fn open_temporary(&self, path: &Path) -> io::Result<Arc<ValueFile>> {
        self.open(path, TEMPORARY_OWNER, Faults::default())
    }

    fn open(&self, path: &Path, owner: u64, faults: Faults) -> io::Result<Arc<ValueFile>> {
        Ok(ValueFile::new(
            Box::new(File::open(path)?),
            path.display().to_string(),
            owner,
            faults,
            Arc::clone(&self.on_read_error),
        ))
    }
}

impl fmt::Debug for ValueMemoryPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ValueMemoryPolicy")
            .field(&self.bytes_max)
            .finish()
    }
}

impl ReadAt for File {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, buffer, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }
}

/// The files of one generation that hold values.
#[derive(Debug)]
pub(super) struct GenerationValueFiles {
    owner: u64,
    memory_policy: ValueMemoryPolicy,
    faults: Faults,
    opened: Mutex<Vec<(PathBuf, Weak<ValueFile>)>>,
}

impl GenerationValueFiles {
    pub(super) fn new(memory_policy: ValueMemoryPolicy, faults: Faults) -> Self {
        static OWNERS: AtomicU64 = AtomicU64::new(0);
        Self {
            owner: OWNERS.fetch_add(1, Ordering::Relaxed),
            memory_policy,
            faults,
            opened: Mutex::default(),
        }
    }

    pub(super) fn owner(&self) -> u64 {
        self.owner
    }

    pub(super) fn memory_policy(&self) -> &ValueMemoryPolicy {
        &self.memory_policy
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<Arc<ValueFile>> {
        let file = self
            .memory_policy
            .open(path, self.owner, self.faults.clone())?;
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        opened.retain(|(_, file)| file.strong_count() > 0);
        opened.push((path.to_owned(), Arc::downgrade(&file)));
        Ok(file)
    }

    /// Returns true if a reader of an earlier state still needs the file. It may then be unlinked,
    /// but not truncated.
    pub(super) fn is_in_use(&self, path: &Path) -> bool {
        let opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        opened
            .iter()
            .any(|(known, file)| known == path && file.strong_count() > 0)
    }

    /// Evicts values over the budget to this newly written file, and redirects values from the
    /// files that it replaces. Calls `throttle` between batches.
    pub(super) fn evict(
        &self,
        path: &Path,
        image: &StateImage,
        changed: ChangedKeys<'_>,
        throttle: impl Fn(),
    ) -> io::Result<()> {
        let file = self.open(path)?;
        let resident = image.state.resident();
        let mut freed = Vec::new();
        let allowed = value_budget(self.memory_policy.bytes_max, image.state.view().len());
        for (n, (slot, offset)) in value_offsets(image.state.view(), changed).enumerate() {
            if (resident.bytes() > allowed
                || self.memory_policy.is_cold(slot.key())
                || slot.is_read_from(self.owner)
                || slot.is_read_from(TEMPORARY_OWNER))
                && let Some(value) = slot.evict(&file, offset)
            {
                resident.sub(value.memory());
                freed.push(value);
            }
            if n % EVICT_BATCH == EVICT_BATCH - 1 {
                (self.memory_policy.drop_freed)(std::mem::take(&mut freed));
                throttle();
            }
        }
        (self.memory_policy.drop_freed)(freed);
        Ok(())
    }

    /// Redirects the image's values from the files of generation `from` to this generation, which
    /// has them too.
    pub(super) fn adopt(
        &self,
        image: &StateImage,
        from: u64,
        dir: &Path,
        manifest: &GenerationManifest,
    ) -> Result<(), GenerationError> {
        let cause = |text: String| GenerationError(text);
        let view = image.state.view();
        for listed in manifest.files() {
            let path = dir.join(listed);
            let file = self.open(&path).map_err(|error| cause(error.to_string()))?;
            let reader = StateFileReader::open(&path, &self.faults)
                .map_err(|flaw| cause(flaw.describe()))?;
            let read = reader.for_each_block(|block| {
                if let DecodedBlock::Items(items) = block {
                    for located in items {
                        let slot = view.slot(&located.item.key).filter(|slot| {
                            slot.is_read_from(from)
                                && slot.revisions() == ItemRevisions::from_item(&located.item)
                        });
                        slot.and_then(|slot| slot.evict(&file, located.offset));
                    }
                }
                Ok(())
            });
            read.map_err(|flaw| cause(flaw.describe()))?;
        }
        match view.iter().find(|slot| slot.is_read_from(from)) {
            None => Ok(()),
            Some(slot) => Err(cause(format!("{slot:?} is not in both checkpoints"))),
        }
    }
}
