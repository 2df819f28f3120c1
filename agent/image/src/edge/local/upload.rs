//! Finds all images in an uploaded archive, whose format is not known in advance.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

use super::{LocalImageFiles, LocalImageSource, index_archive, locate};
use crate::edge::origin::ResolvedImage;
use crate::error::ImageErrorKind;
use crate::manifest::{ImageDocument, Platform, layout_name, layout_tag};
use crate::name::LocalImageFormat;

/// An image, and the names that its archive gives it.
pub(in crate::edge) type SavedImage = (Vec<String>, ResolvedImage);

impl LocalImageSource {
    /// Returns the images of an uncompressed archive.
    pub(in crate::edge) fn saved_images(
        file: File,
        platform: &Platform,
    ) -> Result<Vec<SavedImage>, ImageErrorKind> {
        let members = index_archive(&file).map_err(|error| {
            let text = format!("the archive is truncated, or is not a tar archive ({error})");
            ImageErrorKind::InvalidArchive(text)
        })?;
        // Docker writes both files since version 25.
        let format = if locate(&members, "manifest.json").is_ok() {
            LocalImageFormat::DockerArchive
        } else if locate(&members, "index.json").is_ok() {
            LocalImageFormat::OciArchive
        } else {
            let text = "the archive has neither manifest.json nor index.json: it is truncated, or \
                        is a container's file system, as `docker export` writes it";
            return Err(ImageErrorKind::InvalidArchive(text.to_owned()));
        };
        let source = Arc::new(Self {
            display_path: "the archive".to_owned(),
            format,
            files: LocalImageFiles::Archive(Arc::new(file), members),
        });
        match format {
            LocalImageFormat::DockerArchive => source.docker_images(platform),
            LocalImageFormat::OciArchive | LocalImageFormat::Layout => source.oci_images(platform),
        }
    }

    fn docker_images(
        self: &Arc<Self>,
        platform: &Platform,
    ) -> Result<Vec<SavedImage>, ImageErrorKind> {
        let images = self.docker_entries()?.into_iter().map(|entry| {
            let parts = (self.read(&entry.config)?, entry.layers.unwrap_or_default());
            Ok((
                entry.repo_tags.unwrap_or_default(),
                self.image(parts, platform)?,
            ))
        });
        images.collect()
    }

    fn oci_images(
        self: &Arc<Self>,
        platform: &Platform,
    ) -> Result<Vec<SavedImage>, ImageErrorKind> {
        let entries = match ImageDocument::parse(&self.read("index.json")?)? {
            ImageDocument::Index(entries) => entries,
            ImageDocument::Manifest { .. } => Vec::new(),
        };
        // Entries with the same name differ by platform.
        let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for entry in &entries {
            let same = by_name
                .entry((layout_name(entry), layout_tag(entry)))
                .or_default();
            same.push(entry.clone());
        }
        let images = by_name.into_iter().map(|((name, _), entries)| {
            let parts = self.read_oci_image(self.select_document(&entries, platform)?, platform)?;
            Ok((
                Vec::from_iter(name.map(str::to_owned)),
                self.image(parts, platform)?,
            ))
        });
        images.collect()
    }
}
