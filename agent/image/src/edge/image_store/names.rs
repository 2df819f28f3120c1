//! The records by which a stored image is found: one for each of its names, and each holder of access.

use std::fs::{self, File};
use std::io;

use stoa_manifests::codec;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;

use super::ImageStore;
use crate::image_store::{ImageLookup, ImageNameRecord, key};

impl ImageStore {
    /// Returns the record of a name, and the holders that it is valid for.
    pub(in crate::edge) fn find<'a>(
        &self,
        lookup: &'a ImageLookup,
    ) -> Option<(ImageNameRecord, &'a [String])> {
        lookup
            .holders
            .iter()
            .enumerate()
            .find_map(|(index, holder)| {
                let record = self.record(&key(&lookup.name, holder))?;
                // The right credentials give access to their Secret. A Secret's new credentials may be wrong.
                Some((record, &lookup.holders[..=index]))
            })
    }

    /// Returns the image that a name last resolved to, if it is complete.
    pub(in crate::edge) fn acquire_by_name(
        &self,
        lookup: &ImageLookup,
        run: &RunId,
    ) -> io::Result<Option<UnpackedImage>> {
        let Some((record, holders)) = self.find(lookup) else {
            return Ok(None);
        };
        let _repeated_at_next_use = self.add_names(&record, holders);
        self.acquire(&record, run)
    }

    /// Lets the holders find an image by its name and by its digest.
    pub(in crate::edge) fn add_names(
        &self,
        record: &ImageNameRecord,
        holders: &[String],
    ) -> io::Result<()> {
        let by_digest = record.version.is_some().then(|| ImageNameRecord {
            name: record.image_id(),
            ..record.clone()
        });
        for record in by_digest.iter().chain([record]) {
            for key in holders.iter().map(|holder| key(&record.name, holder)) {
                if self.record(&key).as_ref() != Some(record) {
                    self.write_record(&key, record)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the record of an image reference.
    pub(super) fn record(&self, key: &str) -> Option<ImageNameRecord> {
        let bytes = fs::read(self.dir.join("names").join(key)).ok()?;
        codec::from_slice(&bytes).ok()
    }

    /// Records the image that a reference resolves to, at the end of a pull. The image is then
    /// durable, so that its Pods start after a power cut even if the registry does not.
    fn write_record(&self, key: &str, record: &ImageNameRecord) -> io::Result<()> {
        let bytes = serde_json::to_vec(record)?;
        let name = self.dir.join("names").join(key);
        self.write(&name, &bytes)?;
        File::open(name)?.sync_all()?;
        File::open(self.configs_dir().join(record.id.hex()))?.sync_all()
    }
}
