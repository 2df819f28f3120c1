//! Image store records and garbage collection: unused images are removed after a week, or at once
//! under disk pressure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::digest::Digest;
use super::name::RegistryReference;

/// How long an unused image is kept.
const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// Whether the disk is short of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageGcPressure {
    /// No pressure: unused images are removed by age.
    None,
    /// A pull lacks space: the half of the unused images that has been unused for longest is removed.
    Pull,
    /// Disk pressure: all unused images are removed.
    Disk,
}

/// The cached resolution of an image name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ImageNameRecord {
    /// The name that was resolved.
    pub(crate) name: String,
    /// The image ID: the digest of its configuration.
    pub(crate) id: Digest,
    /// The digest that the name resolved to in the registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Digest>,
}

impl ImageNameRecord {
    /// Returns the `imageID` of a container's status: a name by which the same image can be pulled.
    /// A local image has no such name, and is identified by the digest of its configuration.
    pub(crate) fn image_id(&self) -> String {
        match (RegistryReference::parse(&self.name), &self.version) {
            (Ok(image), Some(digest)) => format!("{}/{}@{digest}", image.host, image.repository),
            (Err(_), _) | (_, None) => self.id.to_string(),
        }
    }
}

/// What a pull looks for in the store.
#[derive(Clone)]
pub(crate) struct ImageLookup {
    /// With its registry and its tag or digest.
    pub(crate) name: String,
    /// The uid of a pull Secret, if there is one, and then its `user:password`. Empty text stands for everybody.
    pub(crate) holders: Vec<String>,
}

/// Returns the key of an `ImageNameRecord`, which only that holder finds.
pub(crate) fn key(name: &str, holder: &str) -> String {
    let whole = format!("{holder}\n{name}");
    Digest::compute(whole.as_bytes()).hex().to_owned()
}

/// The group of pulls that may use a stored layer without downloading it: all of them.
pub(crate) const PUBLIC_ACCESS: &str = "public";

/// Returns the groups of pulls that can download whatever this pull can: those with the same credentials
/// for the registry, and those to which it shows the repository as the same user. Without credentials, all can.
pub(crate) fn access_keys(image: &RegistryReference, credentials: Option<&str>) -> Vec<String> {
    let Some(credentials) = credentials else {
        return vec![PUBLIC_ACCESS.to_owned()];
    };
    let user = credentials.split(':').next().unwrap_or_default();
    let repository = format!("{}/{}", image.host, image.repository);
    vec![key(&image.host, credentials), key(&repository, user)]
}

/// An image on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImageUsage {
    /// The image ID: the digest of the image's configuration.
    pub(crate) id: Digest,
    /// When a task last acquired or released the image, in Unix milliseconds.
    pub(crate) used_ms: u64,
}

/// Returns the images that may be removed. An image in use by a run is never among them.
pub(crate) fn removable(
    images: &[ImageUsage],
    used: &BTreeSet<Digest>,
    pressure: ImageGcPressure,
    now_ms: u64,
) -> Vec<Digest> {
    let mut unused = Vec::from_iter(images.iter().filter(|image| !used.contains(&image.id)));
    unused.sort_by_key(|image| image.used_ms);
    match pressure {
        ImageGcPressure::None => {
            unused.retain(|image| image.used_ms.saturating_add(RETENTION_MS) < now_ms)
        }
        ImageGcPressure::Pull => unused.truncate(unused.len().div_ceil(2)),
        ImageGcPressure::Disk => {}
    }
    unused.iter().map(|image| image.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_in_use_are_kept() {
        let id = |name: &str| Digest::compute(name.as_bytes());
        let now_ms = 10 * RETENTION_MS;
        let kept =
            [("used", 0), ("old", 1), ("young", now_ms - RETENTION_MS)].map(|(name, used_ms)| {
                ImageUsage {
                    id: id(name),
                    used_ms,
                }
            });
        let used = BTreeSet::from([id("used")]);
        assert_eq!(
            removable(&kept, &used, ImageGcPressure::None, now_ms),
            [id("old")]
        );
        let all = [id("old"), id("young")];
        assert_eq!(removable(&kept, &used, ImageGcPressure::Disk, now_ms), all);
        assert_eq!(
            removable(&kept, &used, ImageGcPressure::Pull, now_ms),
            [id("old")]
        );
        // Setting the clock back removes nothing.
        assert!(removable(&kept, &used, ImageGcPressure::None, 0).is_empty());
    }

    #[test]
    fn the_credentials_are_part_of_the_key() {
        assert_ne!(key("a", ""), key("a", "u:p"));
        assert_eq!(key("a", "").len(), 64);
    }
}
