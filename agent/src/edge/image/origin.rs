//! A resolved image and the source of its layers, for both registries and local files.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::local::LocalImageSource;
use super::registry::RegistryClient;
use crate::image::digest::Digest;
use crate::image::error::ImageErrorKind;
use crate::image::manifest::{OciDescriptor, ParsedImageConfig, Platform};
use crate::image::name::LocalImage;

/// A resolved image whose layers may not be fetched yet.
#[derive(Debug)]
pub(super) struct ResolvedImage {
    /// The image ID: the digest of its config.
    pub(super) id: Digest,
    /// The raw config JSON.
    pub(super) bytes: Vec<u8>,
    /// The digests of the uncompressed layers (diff IDs), base layer first.
    pub(super) contents: Vec<Digest>,
    /// The digest that the reference resolved to, for an image from a registry.
    pub(super) version: Option<Digest>,
    /// The source of the layers.
    pub(super) origin: LayerOrigin,
}

/// The source of an image's layers.
#[derive(Debug)]
pub(super) enum LayerOrigin {
    /// In a registry.
    Registry(Box<RegistryClient>, Vec<OciDescriptor>),
    /// In local files, with these names and sizes.
    Local(Arc<LocalImageSource>, Vec<(String, u64)>),
}

impl LayerOrigin {
    /// Returns the compressed layer sizes, base layer first.
    pub(super) fn sizes(&self) -> Vec<u64> {
        match self {
            Self::Registry(_, layers) => layers.iter().map(|layer| layer.size).collect(),
            Self::Local(_, layers) => layers.iter().map(|(_, size)| *size).collect(),
        }
    }
}

impl ResolvedImage {
    /// Parses an image config.
    ///
    /// # Errors
    /// The config is corrupt or for another platform.
    pub(super) fn new(
        bytes: Vec<u8>,
        here: &Platform,
        version: Option<Digest>,
        origin: LayerOrigin,
    ) -> Result<Self, ImageErrorKind> {
        let ParsedImageConfig { contents, .. } = ParsedImageConfig::parse(&bytes, here)?;
        let count = origin.sizes().len();
        if count != contents.len() {
            let promised = contents.len();
            return Err(ImageErrorKind::Malformed(format!(
                "it has {count} layers, but its configuration lists {promised}"
            )));
        }
        Ok(Self {
            id: Digest::of(&bytes),
            bytes,
            contents,
            version,
            origin,
        })
    }
}

/// Resolves an image in a local directory or archive.
pub(super) async fn resolve_local(
    local: LocalImage,
    platform: Platform,
) -> Result<ResolvedImage, ImageErrorKind> {
    let found = spawn_blocking(move || {
        LocalImageSource::open(&local)?.find(local.tag.as_deref(), &platform)
    });
    let found = found.await;
    found.map_err(|panic| ImageErrorKind::Host(format!("the agent cannot read it: {panic}")))?
}

/// Verifies that `bytes` has the digest it was requested by.
pub(super) fn verify(what: &str, bytes: &[u8], wanted: &Digest) -> Result<(), ImageErrorKind> {
    let found = Digest::of(bytes);
    if found == *wanted {
        return Ok(());
    }
    Err(ImageErrorKind::DigestMismatch {
        what: what.to_owned(),
        found: found.to_string(),
        wanted: wanted.to_string(),
    })
}
