//! The names of images that were uploaded with `stoa image load`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::name::RegistryReference;

/// The registry that Podman and Buildah put in front of the name of every local image.
const PODMAN_PREFIX: &str = "localhost/";

/// A name that resolves to an uploaded image. The agent stores it, and returns it in this form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoadedImage {
    /// The full name, such as `docker.io/library/app:dev`.
    pub name: String,
    /// The digest of the image's configuration.
    pub id: String,
    /// The size of its layers in the archive.
    pub size_bytes: u64,
    /// When it was loaded.
    pub loaded_at: Timestamp,
    /// How it relates to the servers' archive of its name.
    #[serde(default)]
    pub origin: LoadOrigin,
}

/// The archive of a loaded image, and what the agent last saw on the servers. An image that is loaded
/// on some agents differs from the servers' on purpose, so only a change there outdates it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoadOrigin {
    /// The id of the image's archive, if that was meant for the servers too.
    pub archive: Option<String>,
    /// The cluster of the last listing. Empty if there was none.
    pub cluster: String,
    /// The archive that the name had in that listing.
    pub listed: Option<String>,
}

/// The servers' archives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveListing {
    /// The cluster id. Empty if it is unknown.
    pub cluster: String,
    /// The archive's id for each full name.
    pub archives: BTreeMap<String, String>,
}

impl ArchiveListing {
    /// Returns the origin of an image that is loaded from `archive` after this listing.
    pub(crate) fn origin(&self, name: &str, archive: Option<String>) -> LoadOrigin {
        LoadOrigin {
            archive,
            cluster: self.cluster.clone(),
            listed: self.archives.get(name).cloned(),
        }
    }

    /// Whether the agent has missed a later load or the removal of the name.
    pub(crate) fn outdates(&self, name: &str, origin: &LoadOrigin) -> bool {
        // A restored cluster may list less, or something older, than the agent has.
        if self.cluster.is_empty() || self.cluster != origin.cluster {
            return false;
        }
        match self.archives.get(name) {
            now @ Some(_) => now != origin.listed.as_ref() && now != origin.archive.as_ref(),
            // If the servers fail to keep a new archive, the command removes their old one. The
            // agents then have the only copies of the new image.
            None => origin.listed.is_some() && origin.listed == origin.archive,
        }
    }
}

/// The response of `agents/NAME/images`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadedImageList {
    /// The images, ordered by name.
    pub items: Vec<LoadedImage>,
}

/// Returns a name with its registry and tag.
///
/// # Errors
/// The name is invalid, or has a digest.
pub fn full_name(name: &str) -> Result<String, String> {
    let reference = RegistryReference::parse(name)?;
    match reference.digest {
        None => Ok(reference.to_string()),
        Some(_) => Err(format!(
            "{name} has a digest; a loaded image needs NAME:TAG"
        )),
    }
}

/// Returns the full names for each image of an archive, from the names in the archive. An image that
/// Podman built as `app` also gets that name. `chosen` replaces the names of the only image.
pub(crate) fn assign_names(
    saved: &[Vec<String>],
    chosen: Option<&str>,
) -> Result<Vec<Vec<String>>, String> {
    let of_image = |names: &Vec<String>| {
        let short = names
            .iter()
            .filter_map(|name| name.strip_prefix(PODMAN_PREFIX));
        let names = names.iter().map(String::as_str).chain(short);
        let mut names: Vec<String> = names.filter_map(|name| full_name(name).ok()).collect();
        names.sort();
        names.dedup();
        (!names.is_empty()).then_some(names)
    };
    match (saved.len(), chosen) {
        (0, _) => Err("the archive contains no image".to_owned()),
        (1, Some(name)) => Ok(vec![vec![full_name(name)?]]),
        (count, Some(_)) => Err(format!(
            "the archive contains {count} images, but --name can name only one"
        )),
        (_, None) => saved
            .iter()
            .map(of_image)
            .collect::<Option<_>>()
            .ok_or_else(|| {
                "an image in the archive has no name; save it by its name instead of its id, or \
             pass --name"
                    .to_owned()
            }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_on_the_servers_outdates_an_image() {
        let listing = |cluster: &str, archive: Option<&str>| ArchiveListing {
            cluster: cluster.to_owned(),
            archives: BTreeMap::from_iter(archive.map(|id| ("app".to_owned(), id.to_owned()))),
        };
        let [a, b, c] = ["a", "b", "c"].map(Some);
        for (case, own, before, cluster, now, is_outdated) in [
            ("unchanged", a, a, "1", a, false),
            ("loaded again", a, a, "1", b, true),
            ("removed", a, a, "1", None, true),
            ("not named yet", b, a, "1", a, false),
            ("named", b, a, "1", b, false),
            ("named, and loaded again", b, a, "1", c, true),
            ("not kept by the servers", b, a, "1", None, false),
            ("on this agent alone", None, None, "1", None, false),
            ("on this agent after all", None, a, "1", a, false),
            ("on all after this agent", None, None, "1", a, true),
            ("restored", b, b, "2", a, false),
            ("restored without it", b, b, "2", None, false),
            ("no server has responded", a, a, "", None, false),
        ] {
            let origin = listing("1", before).origin("app", own.map(str::to_owned));
            let found = listing(cluster, now).outdates("app", &origin);
            assert_eq!(found, is_outdated, "{case}");
        }
    }

    #[test]
    fn names_come_from_the_archive_or_the_user() {
        let assign = |saved: &[&[&str]], chosen| {
            let own = |names: &&[&str]| names.iter().map(|&name| name.to_owned()).collect();
            match assign_names(&saved.iter().map(own).collect::<Vec<_>>(), chosen) {
                Ok(names) => names.concat().join(" "),
                Err(error) => error,
            }
        };
        assert_eq!(
            assign(&[&["app"], &["r.example/a/b:1"]], None),
            "docker.io/library/app:latest r.example/a/b:1"
        );
        assert_eq!(
            assign(&[&["localhost/app:dev"]], None),
            "docker.io/library/app:dev localhost/app:dev"
        );
        assert_eq!(assign(&[&["app"]], Some("a/b:2")), "docker.io/a/b:2");
        assert!(assign(&[&["app"], &[]], None).contains("has no name"));
        assert!(assign(&[&["a"], &["b"]], Some("c")).contains("2 images"));
        assert!(assign(&[], None).contains("no image"));
        assert!(assign(&[&[]], Some("../App")).contains("not a valid image name"));
    }
}
