//! The on-disk image store. It stays consistent if the agent crashes at any step.
//!
//! Layout of the agent's `images` directory:
//!
//! - `configs/DIGITS`: each image's config, by digest. The mtime is the time of last use.
//! - `layers/DIGITS/`: each unpacked layer, by chain ID. It is renamed into place once it is
//!   durable.
//! - `totals/DIGITS`, `damaged/DIGITS/`: each layer's size, and its copies that no longer had it
//!   (`image_store/layer_checks.rs`).
//! - `access/DIGITS/KEY`: an empty file for each group of pulls that has downloaded a layer.
//! - `names/KEY`: the image that a reference resolved to.
//! - `loaded/KEY`: a name of an uploaded image, which is never collected (`image_store/loaded.rs`).
//! - `uploads/DIGITS/`: the copies of an Upload (`image_store/uploads.rs`). The mtime is as for a config.
//! - `runs/RUN/DIGITS`: an empty file for each image or Upload that a run uses.
//! - `drafts/`: entries that are being created or deleted. Emptied when the agent starts.

mod layer_checks;
mod loaded;
mod names;
mod uploads;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::syncfs;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use stoa_runtime::edge::files::sync_dir;
use stoa_runtime::edge::kernel::clock;
use tracing::{info, warn};

use self::layer_checks::LayerChecks;
use super::layer_dir::inherit_dir_attributes;
use super::lower_links::follow_lower_links;
use crate::digest::{Digest, chain_ids};
use crate::image_store::{ImageGcPressure, ImageNameRecord, ImageUsage, PUBLIC_ACCESS, removable};
use crate::manifest::{ParsedImageConfig, Platform};

/// The image store's subdirectories. Only the agent may access them, because images can contain
/// setuid root programs.
const SUBDIRS: [&str; 5] = ["configs", "layers", "names", "runs", "drafts"];

/// The on-disk store of this host's images.
#[derive(Debug)]
pub(super) struct ImageStore {
    dir: PathBuf,
    /// Used to check which runs have finished. The lock on the data directory also keeps other
    /// agents out of the image store.
    data_dir: Arc<AgentDataDir>,
    platform: Platform,
    /// Prevents garbage collection from running while a run's references to images are being
    /// updated. Holds the ids of the images that are being loaded, once for each load.
    refs_lock: Mutex<Vec<Digest>>,
    next_staging_id: AtomicU64,
    checks: Arc<LayerChecks>,
}

/// A temporary file or directory, deleted on drop unless it was renamed into place.
#[derive(Debug)]
pub(super) struct StagingPath(PathBuf);

impl StagingPath {
    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for StagingPath {
    fn drop(&mut self) {
        let removed = match fs::remove_file(&self.0) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            Err(e) if e.kind() == ErrorKind::IsADirectory => remove_tree(&self.0),
            removed => removed,
        };
        if let Err(error) = removed {
            warn!(%error, "cannot remove {}; will retry when the agent restarts", self.0.display());
        }
    }
}

impl ImageStore {
    /// Opens the image store. Removes incomplete entries and the references that finished runs
    /// still hold to images.
    pub(super) fn open(data_dir: Arc<AgentDataDir>, platform: Platform) -> io::Result<Self> {
        let dir = data_dir.images();
        // The directory itself stays, because a full disk would not let the agent create it again.
        for name in list_dir(&dir.join("drafts"))? {
            drop(StagingPath(dir.join("drafts").join(name)));
        }
        for name in SUBDIRS {
            let mut builder = DirBuilder::new();
            let private = builder.recursive(true).mode(0o700);
            private.create(dir.join(name))?;
        }
        release_finished_runs(&data_dir, &dir)?;
        Ok(Self {
            checks: Arc::new(LayerChecks::new(dir.clone())),
            dir,
            data_dir,
            platform,
            refs_lock: Mutex::default(),
            next_staging_id: AtomicU64::new(0),
        })
    }

    /// Returns this host's platform.
    pub(super) const fn platform(&self) -> &Platform {
        &self.platform
    }

    /// Returns the store's root directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a new temporary path.
    pub(super) fn staging_path(&self) -> StagingPath {
        let number = self.next_staging_id.fetch_add(1, Ordering::Relaxed);
        StagingPath(self.dir.join("drafts").join(number.to_string()))
    }

    /// Returns an image if it is complete, and marks it as used by the run.
    pub(super) fn acquire(
        &self,
        record: &ImageNameRecord,
        run: &RunId,
    ) -> io::Result<Option<UnpackedImage>> {
        let id = &record.id;
        let Some(config) = self.config(id) else {
            return Ok(None);
        };
        let chains = chain_ids(&config.diff_ids);
        self.checks.check_due(&chains);

        let _guard = self.lock_refs();
        let mut layers = Vec::from_iter(chains.iter().map(|chain| self.layer_path(chain)));
        // The image may have been collected during the check.
        let has_config = self.configs_dir().join(id.hex()).exists();
        if !has_config || !layers.iter().all(|layer| layer.is_dir()) {
            return Ok(None);
        }
        layers.reverse();
        self.mark_used(id, run)?;
        Ok(Some(UnpackedImage {
            name: record.name.clone(),
            id: record.image_id(),
            layers,
            config: config.process,
        }))
    }

    /// Stores an image's config and marks the image as used by the run. Called before the image's
    /// layers are fetched.
    pub(super) fn reserve(&self, id: &Digest, config: &[u8], run: &RunId) -> io::Result<()> {
        let guard = self.lock_refs();
        self.write(&self.configs_dir().join(id.hex()), config)?;
        self.mark_used(id, run)?;
        drop(guard);
        // The pull must not count on a damaged layer of another image.
        self.checks.check_due(&self.chains(id));
        Ok(())
    }

    /// Returns the path of an image's first layer that the store lacks.
    pub(super) fn missing_layer(&self, id: &Digest) -> Option<PathBuf> {
        let mut layers = self
            .chains(id)
            .into_iter()
            .map(|chain| self.layer_path(&chain));
        layers.find(|layer| !layer.is_dir())
    }

    /// Returns the chain IDs of an image's layers, or none if its config is missing.
    fn chains(&self, id: &Digest) -> Vec<Digest> {
        let config = self.config(id);
        config.map_or_else(Vec::new, |config| chain_ids(&config.diff_ids))
    }

    /// Removes a run's references to its images.
    pub(super) fn release(&self, run: &RunId) -> io::Result<()> {
        let place = format!("runs/{run}");
        let _guard = self.lock_refs();
        for id in self.list_dir(&place)? {
            self.touch(&id);
        }
        remove_tree(&self.dir.join(place))
    }

    /// Removes a run's references to the images whose top layer is not among `needed`.
    pub(super) fn release_except(&self, run: &RunId, needed: &BTreeSet<String>) -> io::Result<()> {
        let place = format!("runs/{run}");
        let _guard = self.lock_refs();
        for id in self.list_dir(&place)? {
            let config = Digest::from_hex(&id).and_then(|digest| self.config(&digest));
            let top = config.and_then(|config| chain_ids(&config.diff_ids).pop());
            if top.is_some_and(|layer| !needed.contains(layer.hex())) {
                self.touch(&id);
                fs::remove_file(self.dir.join(&place).join(&id))?;
            }
        }
        Ok(())
    }

    /// Returns a layer's path, whether or not it exists.
    pub(super) fn layer_path(&self, chain: &Digest) -> PathBuf {
        self.dir.join("layers").join(chain.hex())
    }

    /// Returns true if a pull with these access keys may use a stored layer without downloading it.
    /// Anyone can name the digest of a private layer in an image on their own registry.
    pub(super) fn may_reuse(&self, chain: &Digest, access_keys: &[String]) -> bool {
        let dir = self.dir.join("access").join(chain.hex());
        access_keys.is_empty()
            || dir.join(PUBLIC_ACCESS).exists()
            || access_keys.iter().any(|key| dir.join(key).exists())
    }

    /// Records that a pull with this access key has downloaded and verified a layer. A record that
    /// is lost in a power cut only costs another download.
    pub(super) fn allow_reuse(&self, chain: &Digest, access_key: &str) -> io::Result<()> {
        let dir = self.dir.join("access").join(chain.hex());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        File::create(dir.join(access_key)).map(drop)
    }

    /// Syncs an unpacked layer and renames it into place. `below` lists the already committed lower
    /// layers, topmost first.
    pub(super) fn commit_layer(
        &self,
        staging: &StagingPath,
        implied: &BTreeSet<PathBuf>,
        chain: &Digest,
        below: &[PathBuf],
    ) -> io::Result<()> {
        let implied =
            follow_lower_links(staging.path(), implied, below, self.staging_path().path())?;
        inherit_dir_attributes(staging.path(), &implied, below)?;
        self.checks.record(chain, staging.path())?;
        // Without the sync, a layer with empty files would look complete after a power loss.
        syncfs(File::open(staging.path())?)?;
        fs::rename(staging.path(), self.layer_path(chain))
    }

    /// Garbage-collects unused images. Those in `unloaded` need not be old.
    pub(super) fn collect_garbage(
        &self,
        pressure: ImageGcPressure,
        unloaded: &[Digest],
    ) -> io::Result<()> {
        let detached = self.detach_unused(pressure, unloaded)?;
        if !detached.is_empty() {
            // A power cut must not bring back a layer that has lost some of its files.
            sync_dir(&self.dir.join("layers"))?;
        }
        for staging in &detached {
            info!(
                "removing unused image layer or Upload {}",
                staging.path().display()
            );
        }
        // Dropping the staging paths deletes the layers. Deletion is slow, so it happens without
        // holding `refs_lock`.
        drop(detached);
        Ok(())
    }

    /// Removes the older unused images and Uploads. Returns false if there are none.
    pub(super) fn free_space(&self) -> io::Result<bool> {
        let before = [self.list_dir("configs")?, self.list_dir("uploads")?].concat();
        self.collect_garbage(ImageGcPressure::Pull, &[])?;
        Ok(before.iter().any(|id| !self.usage_path(id).exists()))
    }

    /// Removes unused images and moves their unreferenced layers to staging paths.
    fn detach_unused(
        &self,
        pressure: ImageGcPressure,
        unloaded: &[Digest],
    ) -> io::Result<Vec<StagingPath>> {
        let loading = self.lock_refs();
        // A run that was cancelled during a pull may have added a reference to an image after its
        // references were released.
        release_finished_runs(&self.data_dir, &self.dir)?;
        let mut used: BTreeSet<Digest> = loading.iter().cloned().collect();
        used.extend(
            self.loaded()?
                .iter()
                .filter_map(|image| Digest::parse(&image.id).ok()),
        );
        for run in self.list_dir("runs")? {
            let ids = self.list_dir(&format!("runs/{run}"))?;
            used.extend(ids.iter().filter_map(|id| Digest::from_hex(id)));
        }
        let mut kept = Vec::new();
        for id in self.list_dir("configs")? {
            let is_unloaded = unloaded.iter().any(|one| one.hex() == id);
            let used_ms = if is_unloaded {
                0
            } else {
                self.last_used_ms(&id)
            };
            kept.extend(Digest::from_hex(&id).map(|id| ImageUsage { id, used_ms }));
        }
        let now_ms = u64::try_from(clock::now_us() / 1_000).unwrap_or(0);
        let gone: BTreeSet<Digest> = removable(&kept, &used, pressure, now_ms)
            .into_iter()
            .collect();
        for id in &gone {
            fs::remove_file(self.configs_dir().join(id.hex()))?;
        }
        kept.retain(|image| !gone.contains(&image.id));
        let mut needed = BTreeSet::new();
        for image in &kept {
            match self.config(&image.id) {
                Some(config) => needed.extend(chain_ids(&config.diff_ids)),
                // The image's config is unreadable, so its layers are unknown. A run may be using
                // them, so do not delete any layer.
                None if used.contains(&image.id) => {
                    let id = &image.id;
                    return Err(io::Error::other(format!(
                        "the configuration of {id} is corrupt"
                    )));
                }
                None => fs::remove_file(self.configs_dir().join(image.id.hex()))?,
            }
        }
        let mut gone = Vec::new();
        for subdir in ["layers", "damaged"] {
            for name in self.list_dir(subdir)? {
                if Digest::from_hex(&name).is_some_and(|chain| !needed.contains(&chain)) {
                    let staging = self.staging_path();
                    fs::rename(self.dir.join(subdir).join(name), staging.path())?;
                    gone.push(staging);
                }
            }
        }
        for name in self.list_dir("totals")? {
            if Digest::from_hex(&name).is_some_and(|chain| !needed.contains(&chain)) {
                fs::remove_file(self.dir.join("totals").join(name))?;
            }
        }
        self.checks.retain(|chain| needed.contains(chain));
        for name in self.list_dir("access")? {
            if Digest::from_hex(&name).is_some_and(|chain| !needed.contains(&chain)) {
                remove_tree(&self.dir.join("access").join(name))?;
            }
        }
        self.remove_stale_names()?;
        gone.extend(self.detach_unused_uploads(&used, pressure, now_ms)?);
        Ok(gone)
    }

    /// Removes the records of references whose image was deleted.
    fn remove_stale_names(&self) -> io::Result<()> {
        for key in self.list_dir("names")? {
            let record = self.record(&key);
            let is_there =
                |record: ImageNameRecord| self.configs_dir().join(record.id.hex()).exists();
            if !record.is_some_and(is_there) {
                fs::remove_file(self.dir.join("names").join(key))?;
            }
        }
        Ok(())
    }

    fn configs_dir(&self) -> PathBuf {
        self.dir.join("configs")
    }

    /// Returns an image's config, or `None` if it is missing or does not match its digest.
    fn config(&self, id: &Digest) -> Option<ParsedImageConfig> {
        let bytes = fs::read(self.configs_dir().join(id.hex())).ok()?;
        if Digest::compute(&bytes) != *id {
            return None;
        }
        ParsedImageConfig::parse(&bytes, None).ok()
    }

    fn mark_used(&self, id: &Digest, run: &RunId) -> io::Result<()> {
        let dir = self.dir.join("runs").join(run.to_string());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        File::create(dir.join(id.hex()))?;
        self.touch(id.hex());
        Ok(())
    }

    /// Updates an image's time of last use. A failure is harmless: garbage collection merely
    /// deletes the image a little earlier.
    fn touch(&self, id: &str) {
        let file = File::open(self.usage_path(id));
        let _unknown = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// Returns the path whose mtime is the last use of an image or an Upload.
    fn usage_path(&self, id: &str) -> PathBuf {
        let upload = self.upload_dir(id);
        if upload.exists() {
            upload
        } else {
            self.configs_dir().join(id)
        }
    }

    fn last_used_ms(&self, id: &str) -> u64 {
        let used = fs::metadata(self.usage_path(id)).and_then(|file| file.modified());
        let used = used.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        used.map_or(0, |at| u64::try_from(at.as_millis()).unwrap_or(u64::MAX))
    }

    /// Replaces a file atomically but without fsync. After a power loss, corruption shows as a
    /// digest mismatch or a parse error.
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let staging = self.staging_path();
        fs::write(staging.path(), bytes)?;
        fs::rename(staging.path(), path)
    }

    fn list_dir(&self, dir: &str) -> io::Result<Vec<String>> {
        list_dir(&self.dir.join(dir))
    }

    fn lock_refs(&self) -> MutexGuard<'_, Vec<Digest>> {
        self.refs_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the references that finished runs still hold to images.
fn release_finished_runs(data_dir: &AgentDataDir, dir: &Path) -> io::Result<()> {
    let runs = dir.join("runs");
    for run in list_dir(&runs)? {
        if is_finished(data_dir, &run) {
            remove_tree(&runs.join(run))?;
        }
    }
    Ok(())
}

/// Returns true if a run has finished or is unknown.
fn is_finished(data_dir: &AgentDataDir, run: &str) -> bool {
    let Ok(id) = run.parse::<RunId>() else {
        return true;
    };
    let records = data_dir.run(&id);
    matches!(records.spec(), Ok(None)) || matches!(records.exit(), Ok(Some(_)))
}

/// Lists the names in a directory. A missing directory is treated as empty.
fn list_dir(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect()
}

/// Runs an image store operation on a blocking thread.
pub(super) async fn with_store<T, F>(store: &Arc<ImageStore>, job: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce(&ImageStore) -> io::Result<T> + Send + 'static,
{
    let store = Arc::clone(store);
    let done = tokio::task::spawn_blocking(move || job(&store)).await;
    done.map_err(io::Error::other).flatten()
}
