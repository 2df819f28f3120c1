//! The store's names of uploaded images. No registry has these images, so they are synced before a
//! load succeeds, and stay until their last name is removed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use rustix::fs::syncfs;
use stoa_manifests::codec;
use stoa_runtime::edge::files::sync_dir;
use tracing::info;

use super::ImageStore;
use crate::digest::Digest;
use crate::image_store::{ImageGcPressure, key};
use crate::loaded::{ArchiveListing, LoadedImage};

impl ImageStore {
    /// Returns all loaded names, in order.
    pub(in crate::edge) fn loaded(&self) -> io::Result<Vec<LoadedImage>> {
        let mut all = Vec::new();
        for key in self.list_dir("loaded")? {
            all.extend(self.read_loaded(&key)?);
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// Returns the id of the image that was loaded under this full name.
    pub(in crate::edge) fn loaded_id(&self, name: &str) -> io::Result<Option<Digest>> {
        let image = self.read_loaded(&key(name, ""))?;
        Ok(image.and_then(|image| Digest::parse(&image.id).ok()))
    }

    /// Stores an image's config, and protects the image from collection until [`Self::end_load`],
    /// which must follow also after an error. Moves its damaged layers away.
    pub(in crate::edge) fn start_load(&self, id: &Digest, config: &[u8]) -> io::Result<()> {
        self.lock_refs().push(id.clone());
        // A loaded image's synced config must not be replaced by one that is not synced yet.
        if self.config(id).is_none() {
            self.write(&self.configs_dir().join(id.hex()), config)?;
        }
        for chain in self.chains(id) {
            self.checks.check(&chain);
        }
        Ok(())
    }

    /// Makes the images and their names durable. Returns the images that had these names before.
    pub(in crate::edge) fn name_loaded(&self, images: &[LoadedImage]) -> io::Result<Vec<Digest>> {
        fs::create_dir_all(self.loaded_dir())?;
        let mut drafts = Vec::new();
        let mut replaced = Vec::new();
        for image in images {
            let draft = self.staging_path();
            fs::write(draft.path(), serde_json::to_vec(image)?)?;
            drafts.push((draft, &image.name));
        }
        syncfs(File::open(&self.dir)?)?;
        let _guard = self.lock_refs();
        for (draft, name) in &drafts {
            replaced.extend(self.loaded_id(name)?);
            fs::rename(draft.path(), self.loaded_dir().join(key(name, "")))?;
        }
        sync_dir(&self.loaded_dir())?;
        Ok(replaced)
    }

    /// Ends the protection of the `started` images. Deletes those of them and of `replaced` that have
    /// no loaded name and no run.
    pub(in crate::edge) fn end_load(
        &self,
        started: &[Digest],
        replaced: &[Digest],
    ) -> io::Result<()> {
        let mut loading = self.lock_refs();
        for id in started {
            if let Some(index) = loading.iter().position(|other| other == id) {
                loading.swap_remove(index);
            }
        }
        drop(loading);
        self.collect_garbage(ImageGcPressure::None, &[started, replaced].concat())
    }

    /// Removes a full name, and its image if nothing else uses that. Returns what was removed.
    pub(in crate::edge) fn unload(&self, name: &str) -> io::Result<Option<LoadedImage>> {
        let key = key(name, "");
        let guard = self.lock_refs();
        let Some(image) = self.read_loaded(&key)? else {
            return Ok(None);
        };
        fs::remove_file(self.loaded_dir().join(key))?;
        drop(guard);
        sync_dir(&self.loaded_dir())?;
        self.collect_garbage(
            ImageGcPressure::None,
            Digest::parse(&image.id).ok().as_slice(),
        )?;
        Ok(Some(image))
    }

    /// Removes the names that the listing outdates, and records it in the others.
    pub(in crate::edge) fn reconcile_loaded(&self, listing: &ArchiveListing) -> io::Result<()> {
        let mut outdated = Vec::new();
        // A concurrent load must not lose its name.
        let guard = self.lock_refs();
        for image in self.loaded()? {
            let path = self.loaded_dir().join(key(&image.name, ""));
            let origin = listing.origin(&image.name, image.origin.archive.clone());
            if listing.outdates(&image.name, &image.origin) {
                fs::remove_file(path)?;
                info!("the loaded image {} is outdated", image.name);
                outdated.extend(Digest::parse(&image.id).ok());
            } else if origin != image.origin {
                let record = serde_json::to_vec(&LoadedImage { origin, ..image })?;
                let draft = self.staging_path();
                fs::write(draft.path(), record)?;
                File::open(draft.path())?.sync_all()?;
                fs::rename(draft.path(), path)?;
            }
        }
        drop(guard);

        if outdated.is_empty() {
            return Ok(());
        }
        sync_dir(&self.loaded_dir())?;
        self.collect_garbage(ImageGcPressure::None, &outdated)
    }

    /// A corrupt record counts as missing, so that the next load replaces it.
    fn read_loaded(&self, key: &str) -> io::Result<Option<LoadedImage>> {
        match fs::read(self.loaded_dir().join(key)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(codec::from_slice(&bytes?).ok()),
        }
    }

    fn loaded_dir(&self) -> PathBuf {
        self.dir.join("loaded")
    }
}
