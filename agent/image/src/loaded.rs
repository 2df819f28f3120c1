//! The names of images that were uploaded with `stoa image load`.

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
