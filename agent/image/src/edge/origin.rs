//! A resolved image and the source of its layers, for both registries and local files.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::image_store::{ImageStore, with_store};
use oci_spec::image::Descriptor;

use super::local::LocalImageSource;
use super::registry::RegistryClient;
use crate::digest::{Digest, chain_ids};
use crate::error::ImageErrorKind;
use crate::manifest::{ParsedImageConfig, Platform};
use crate::name::LocalImage;

/// A resolved image whose layers may not be fetched yet.
#[derive(Debug)]
pub(super) struct ResolvedImage {
    /// The image ID: the digest of its config.
    pub(super) id: Digest,
    /// The raw config JSON.
    pub(super) config_json: Vec<u8>,
    /// The digests of the uncompressed layers (diff IDs), base layer first.
    pub(super) diff_ids: Vec<Digest>,
    /// The digest that the image reference resolved to. Set only for an image from a registry.
    pub(super) resolved_digest: Option<Digest>,
    /// The source of the layers.
    pub(super) origin: LayerOrigin,
}

/// The source of an image's layers.
#[derive(Debug)]
pub(super) enum LayerOrigin {
    /// The layers are in a registry.
    Registry(Box<RegistryClient>, Vec<Descriptor>),
    /// The layers are in local files with these names and sizes.
    Local(Arc<LocalImageSource>, Vec<(String, u64)>),
}

impl LayerOrigin {
    /// Returns the keys under which the image store records the layers that were downloaded. Returns
    /// none for a local image, whose user may read the host's files and thus every layer.
    pub(super) fn access_keys(&self) -> Vec<String> {
        match self {
            Self::Registry(registry, _) => registry.access_keys(),
            Self::Local(..) => Vec::new(),
        }
    }

    /// Returns the compressed layer sizes, base layer first.
    pub(super) fn sizes(&self) -> Vec<u64> {
        match self {
            Self::Registry(_, layers) => layers.iter().map(Descriptor::size).collect(),
            Self::Local(_, layers) => layers.iter().map(|(_, size)| *size).collect(),
        }
    }
}

impl ResolvedImage {
    /// Returns true if this pull may take all its layers from the store, without a download.
    pub(super) async fn may_reuse_layers(&self, store: &Arc<ImageStore>) -> bool {
        let chains = chain_ids(&self.diff_ids);
        let keys = self.origin.access_keys();
        let allowed = with_store(store, move |store| {
            let mut chains = chains.iter();
            Ok(chains.all(|chain| store.may_reuse(chain, &keys)))
        });
        allowed.await.unwrap_or(false)
    }

    /// Parses an image config.
    ///
    /// # Errors
    /// The config is corrupt or for another platform.
    pub(super) fn new(
        config_json: Vec<u8>,
        platform: Option<&Platform>,
        resolved_digest: Option<Digest>,
        origin: LayerOrigin,
    ) -> Result<Self, ImageErrorKind> {
        let ParsedImageConfig { diff_ids, .. } = ParsedImageConfig::parse(&config_json, platform)?;
        let count = origin.sizes().len();
        if count != diff_ids.len() {
            let expected = diff_ids.len();
            return Err(ImageErrorKind::Malformed(format!(
                "it has {count} layers, but its configuration lists {expected}"
            )));
        }
        Ok(Self {
            id: Digest::compute(&config_json),
            config_json,
            diff_ids,
            resolved_digest,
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
        LocalImageSource::open(&local)?.resolve(local.tag.as_deref(), &platform)
    });
    let found = found.await;
    found.map_err(|panic| ImageErrorKind::Host(format!("the agent cannot read it: {panic}")))?
}

/// Verifies that the digest of `bytes` equals `wanted`.
pub(super) fn verify_digest(
    what: &str,
    bytes: &[u8],
    wanted: &Digest,
) -> Result<(), ImageErrorKind> {
    let found = Digest::compute(bytes);
    if found == *wanted {
        return Ok(());
    }
    Err(ImageErrorKind::DigestMismatch {
        what: what.to_owned(),
        found: found.to_string(),
        wanted: wanted.to_string(),
    })
}
