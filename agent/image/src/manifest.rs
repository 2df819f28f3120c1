//! Interprets OCI image indexes, manifests and configurations, and picks the image for a host.
//!
//! Docker's manifest version 2, schema 2 has the same fields. Tools often omit a document's
//! `mediaType`, so its type is inferred from the fields present.

use std::collections::BTreeSet;

use oci_spec::image::{self as oci, ANNOTATION_REF_NAME, Descriptor};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_runtime::container_spec::ImageConfig;

use super::digest::Digest;
use super::error::ImageErrorKind;
use super::name::ImageName;

/// Size limit of an index, manifest or configuration.
pub(crate) const DOCUMENT_MAX: u64 = 4 << 20;

/// Maximum number of layers, which is the overlayfs limit.
const LAYERS_MAX: usize = 500;

/// The `Accept` header of a manifest request.
pub(crate) const ACCEPT_HEADER: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, */*";

/// The annotation in which containerd and BuildKit write the whole name.
const NAME_ANNOTATION: &str = "io.containerd.image.name";

/// Returns an image's tag in an OCI layout.
pub(crate) fn layout_tag(entry: &Descriptor) -> Option<&str> {
    annotation(entry, ANNOTATION_REF_NAME)
}

/// Returns an image's name in an OCI layout. Some tools write it in place of the tag.
pub(crate) fn layout_name(entry: &Descriptor) -> Option<&str> {
    let in_tag = layout_tag(entry).filter(|tag| tag.contains([':', '/']));
    annotation(entry, NAME_ANNOTATION).or(in_tag)
}

fn annotation<'a>(entry: &'a Descriptor, key: &str) -> Option<&'a str> {
    entry.annotations().as_ref()?.get(key).map(String::as_str)
}

/// Returns the digest of the content that a descriptor refers to.
pub(crate) fn digest_of(descriptor: &Descriptor) -> Result<Digest, ImageErrorKind> {
    Digest::parse(descriptor.digest().as_ref()).map_err(ImageErrorKind::Malformed)
}

/// An OS, architecture and variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// The document that a digest or tag resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImageDocument {
    /// An index of several images, typically one per platform.
    Index(Vec<Descriptor>),
    /// One image.
    Manifest {
        /// The digest of the image's configuration, which is the image ID.
        config: Digest,
        /// The image's layers, the lowest first.
        layers: Vec<Descriptor>,
    },
}

/// Decodes a document as Go does, in which most tools are written: `null` stands for an absent
/// field, and an absent field for an empty one. `empty` has those that `oci-spec` requires.
fn decode<T: DeserializeOwned>(document: &Value, mut empty: Value) -> serde_json::Result<T> {
    let mut without_nulls = json!({});
    json_patch::merge(&mut without_nulls, document);
    json_patch::merge(&mut empty, &without_nulls);
    serde_json::from_value(empty)
}

impl ImageDocument {
    /// Parses an index or manifest.
    ///
    /// # Errors
    /// The document does not describe a runnable image.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ImageErrorKind> {
        let unreadable =
            |error| ImageErrorKind::Malformed(format!("its manifest cannot be read: {error}"));
        let document: Value = codec::from_slice(bytes).map_err(unreadable)?;
        let has = |field: &str| !document[field].is_null();
        let empty = json!({"schemaVersion": 2, "layers": []});

        if has("manifests") {
            let index: oci::ImageIndex = decode(&document, empty).map_err(unreadable)?;
            return supported_entries(index.manifests()).map(Self::Index);
        }
        if has("config") {
            let manifest: oci::ImageManifest = decode(&document, empty).map_err(unreadable)?;
            return Ok(Self::Manifest {
                config: digest_of(manifest.config())?,
                layers: manifest.layers().clone(),
            });
        }
        let problem = if has("fsLayers") {
            "its manifest uses schema 1, which has been obsolete since 2016"
        } else {
            "it is not a container image"
        };
        Err(ImageErrorKind::Malformed(problem.to_owned()))
    }
}

/// Returns the entries of an index that the agent can use. One whose digest is not SHA-256 must
/// not invalidate the others (`descriptor.md`).
fn supported_entries(entries: &[Descriptor]) -> Result<Vec<Descriptor>, ImageErrorKind> {
    let is_supported = |entry: &&Descriptor| entry.as_digest_sha256().is_some();
    let supported: Vec<_> = entries.iter().filter(is_supported).cloned().collect();
    if supported.is_empty()
        && let Some(other) = entries.first()
    {
        return Err(ImageErrorKind::Malformed(format!(
            "its index has no entry with a sha256 digest, only \"{}\"",
            other.digest()
        )));
    }
    Ok(supported)
}

impl Platform {
    /// Returns the platform that an entry of an index names.
    fn of_entry(entry: &Descriptor) -> Option<Self> {
        let platform = entry.platform().as_ref()?;
        Some(Self {
            os: platform.os().to_string(),
            architecture: platform.architecture().to_string(),
            variant: platform.variant().clone(),
        })
    }

    /// Returns the platform for a Rust architecture name.
    pub(crate) fn from_rust_arch(architecture: &str) -> Self {
        let (architecture, variant) = match architecture {
            "x86_64" => ("amd64", None),
            "x86" => ("386", None),
            "aarch64" => ("arm64", Some("v8")),
            "arm" => ("arm", Some("v7")),
            "powerpc64" => ("ppc64le", None),
            other => (other, None),
        };
        Self {
            os: "linux".to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.map(str::to_owned),
        }
    }

    /// Sets the x86-64 level of an amd64 host's CPU, from 1 to 4.
    pub(crate) fn with_amd64_level(self, level: u8) -> Self {
        let variant = Some(format!("v{level}"));
        Self { variant, ..self }
    }

    /// Ranks an image's platform for this host; lower is better. Returns `None` if the image cannot
    /// run on this host.
    fn rank(&self, offered: &Self) -> Option<usize> {
        if !self.has_architecture_of(offered) {
            return None;
        }
        let variants: &[&str] = match self.architecture.as_str() {
            "amd64" => {
                // A CPU runs the images of its own level and of all lower ones.
                const LEVELS: [&str; 5] = ["v4", "v3", "v2", "v1", ""];
                let own = self.variant.as_deref().unwrap_or("v1");
                &LEVELS[LEVELS.iter().position(|level| *level == own)?..]
            }
            "arm64" => &["v8", "v8.0", "8", ""],
            "arm" => &["v7", "", "v6", "v5"],
            _ => &[""],
        };
        let variant = offered.variant.as_deref().unwrap_or_default();
        variants.iter().position(|known| *known == variant)
    }

    /// Some tools write the kernel's name of the architecture.
    fn has_architecture_of(&self, offered: &Self) -> bool {
        let named = Self::from_rust_arch(&offered.architecture.to_lowercase().replace('-', "_"));
        offered.os.eq_ignore_ascii_case(&self.os) && named.architecture == self.architecture
    }

    fn display_name(&self) -> String {
        let Self {
            os, architecture, ..
        } = self;
        match &self.variant {
            Some(variant) => format!("{os}/{architecture}/{variant}"),
            None => format!("{os}/{architecture}"),
        }
    }
}

/// Picks the image for this host from an index. Otherwise the first entry that
/// names no platform is accepted. Its platform is checked later, from the image configuration.
///
/// # Errors
/// No image matches.
pub(crate) fn select_for_platform<'a>(
    offered: &'a [Descriptor],
    host_platform: &Platform,
) -> Result<&'a Descriptor, ImageErrorKind> {
    let rank = |entry: &&Descriptor| host_platform.rank(&Platform::of_entry(entry)?);
    let fitting = offered.iter().filter(|entry| rank(entry).is_some());
    if let Some(best) = fitting.min_by_key(rank) {
        return Ok(best);
    }
    if let Some(entry) = offered.iter().find(|entry| entry.platform().is_none()) {
        return Ok(entry);
    }
    let platforms = offered.iter().filter_map(Platform::of_entry);
    // Signatures and attestations use the platform `unknown`.
    let platforms = platforms.filter(|platform| platform.os != "unknown");
    let mut texts: Vec<String> = platforms.map(|platform| platform.display_name()).collect();
    texts.sort();
    texts.dedup();
    texts.truncate(10);
    Err(ImageErrorKind::OtherPlatform {
        offered: if texts.is_empty() {
            "unspecified platforms".to_owned()
        } else {
            texts.join(", ")
        },
        here: host_platform.display_name(),
    })
}

/// Returns the images of an OCI layout that have this tag, or all images if no tag is given.
pub(crate) fn filter_by_tag(images: Vec<Descriptor>, tag: Option<&str>) -> Vec<Descriptor> {
    let Some(tag) = tag else {
        return images;
    };
    let has_tag = |image: &Descriptor| layout_tag(image) == Some(tag);
    images.into_iter().filter(has_tag).collect()
}

/// Whether the images have different tags, so that the user must choose one. Images with the same
/// tag differ only by platform.
pub(crate) fn is_ambiguous(images: &[Descriptor]) -> bool {
    let names: BTreeSet<Option<&str>> = images.iter().map(layout_tag).collect();
    names.len() > 1
}

/// The configuration of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParsedImageConfig {
    /// The diff IDs: digests of the uncompressed layers, the lowest first.
    pub(crate) diff_ids: Vec<Digest>,
    /// The defaults for the container's process.
    pub(crate) process: ImageConfig,
}

impl ParsedImageConfig {
    /// Parses an image configuration.
    ///
    /// # Errors
    /// It is malformed, or the image is for another platform.
    pub(crate) fn parse(
        bytes: &[u8],
        host_platform: Option<&Platform>,
    ) -> Result<Self, ImageErrorKind> {
        let unreadable =
            |error| ImageErrorKind::Malformed(format!("its configuration cannot be read: {error}"));
        let document: Value = codec::from_slice(bytes).map_err(unreadable)?;
        let mut empty = json!({"os": "", "architecture": ""});
        // An artifact that is no image, such as a Helm chart, has no `rootfs`.
        if document["rootfs"].is_object() {
            empty["rootfs"] = json!({"type": "layers", "diff_ids": []});
        }
        let image: oci::ImageConfiguration = decode(&document, empty).map_err(unreadable)?;

        let platform = Platform {
            os: image.os().to_string(),
            architecture: image.architecture().to_string(),
            variant: None,
        };
        let is_known = !platform.os.is_empty() && !platform.architecture.is_empty();
        if is_known
            && let Some(host_platform) =
                host_platform.filter(|host| !host.has_architecture_of(&platform))
        {
            return Err(ImageErrorKind::OtherPlatform {
                offered: platform.display_name(),
                here: host_platform.display_name(),
            });
        }
        let diff_ids = image.rootfs().diff_ids();
        if diff_ids.len() > LAYERS_MAX {
            let count = diff_ids.len();
            return Err(ImageErrorKind::Malformed(format!(
                "it has {count} layers, but the kernel supports at most {LAYERS_MAX}"
            )));
        }
        let diff_ids: Result<_, _> = diff_ids.iter().map(|id| Digest::parse(id)).collect();
        Ok(Self {
            diff_ids: diff_ids.map_err(ImageErrorKind::Malformed)?,
            process: image.config().as_ref().map(process).unwrap_or_default(),
        })
    }
}

fn process(config: &oci::Config) -> ImageConfig {
    let variable = |text: &String| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        (name.to_owned(), value.to_owned())
    };
    // The library returns them in a random order.
    let mut volumes = config.volumes().clone().unwrap_or_default();
    volumes.sort();
    ImageConfig {
        entrypoint: config.entrypoint().clone().unwrap_or_default(),
        cmd: config.cmd().clone().unwrap_or_default(),
        env: config.env().iter().flatten().map(variable).collect(),
        user: config.user().clone().unwrap_or_default(),
        working_dir: config.working_dir().clone().unwrap_or_default(),
        stop_signal: config.stop_signal().clone().unwrap_or_default(),
        volumes,
    }
}

/// An entry in the `manifest.json` of a `docker save` archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerArchiveEntry {
    /// Path of the image's configuration file.
    pub(crate) config: String,
    /// The image's names.
    #[serde(default)]
    pub(crate) repo_tags: Option<Vec<String>>,
    /// Paths of the image's layers, the lowest first.
    #[serde(default)]
    pub(crate) layers: Option<Vec<String>>,
}

impl DockerArchiveEntry {
    /// Whether the image has this name. The default tag and the default registry may be omitted
    /// from the name.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        let wanted = ImageName::parse(name).ok();
        let mut tags = self.repo_tags.iter().flatten();
        tags.any(|tag| tag == name || (wanted.is_some() && ImageName::parse(tag).ok() == wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

    /// Returns a descriptor with these fields.
    fn descriptor(mut fields: Value) -> Value {
        fields["mediaType"] = json!(DOCKER_LAYER);
        fields["size"] = json!(1);
        fields
    }

    fn digest(of: &str) -> String {
        Digest::compute(of.as_bytes()).to_string()
    }

    #[test]
    fn the_document_type_is_inferred_from_its_fields() {
        let part = descriptor(json!({"digest": digest("a"), "urls": null}));
        for (document, expected) in [
            (
                json!({"manifests": [part], "annotations": null}),
                Ok("index"),
            ),
            (json!({"config": part, "layers": [part]}), Ok("manifest")),
            (json!({"config": part, "layers": null}), Ok("manifest")),
            (json!({"fsLayers": []}), Err("schema 1")),
            (json!({"a": 1}), Err("not a container image")),
            (
                json!({"config": descriptor(json!({"digest": format!("sha512:{:0128}", 0)}))}),
                Err("not a digest"),
            ),
        ] {
            match (
                ImageDocument::parse(document.to_string().as_bytes()),
                expected,
            ) {
                (Ok(ImageDocument::Index(_)), Ok("index"))
                | (Ok(ImageDocument::Manifest { .. }), Ok("manifest")) => {}
                (Err(fault), Err(part)) if fault.to_string().contains(part) => {}
                (found, _) => panic!("{document}: {found:?}"),
            }
        }
    }

    #[test]
    fn the_image_for_this_platform_is_picked() {
        let offer = |os: &str, architecture: &str, variant: Option<&str>| {
            let name = format!("{os}{architecture}{variant:?}");
            let platform = json!({"os": os, "architecture": architecture, "variant": variant});
            descriptor(json!({"digest": digest(&name), "platform": platform}))
        };
        let all = json!([
            offer("windows", "amd64", None),
            offer("linux", "amd64", Some("v3")),
            offer("linux", "amd64", None),
            offer("linux", "arm", Some("v6")),
            offer("linux", "arm", Some("v7")),
            offer("linux", "arm64", None),
            offer("unknown", "unknown", None),
        ]);
        let all: Vec<Descriptor> = serde_json::from_value(all).unwrap();
        for (host_platform, index) in [("x86_64", 2), ("arm", 4), ("aarch64", 5)] {
            let found =
                select_for_platform(&all, &Platform::from_rust_arch(host_platform)).unwrap();
            assert_eq!(*found, all[index], "{host_platform}");
        }
        let fault = select_for_platform(&all, &Platform::from_rust_arch("riscv64"))
            .unwrap_err()
            .to_string();
        let offered =
            "linux/amd64, linux/amd64/v3, linux/arm/v6, linux/arm/v7, linux/arm64, windows/amd64";
        assert!(
            fault.contains(offered) && fault.contains("linux/riscv64"),
            "{fault}"
        );
        let silent: Vec<Descriptor> =
            serde_json::from_value(json!([descriptor(json!({"digest": digest("a")}))])).unwrap();
        assert!(select_for_platform(&silent, &Platform::from_rust_arch("arm")).is_ok());
        assert!(select_for_platform(&[], &Platform::from_rust_arch("arm")).is_err());
    }

    #[test]
    fn the_highest_amd64_level_that_the_cpu_has_is_picked() {
        let offer = |digest: String, variant: &str| {
            let platform = json!({"os": "linux", "architecture": "amd64", "variant": variant});
            descriptor(json!({"digest": digest, "platform": platform}))
        };
        let foreign = offer(format!("sha512:{}", "0".repeat(128)), "v1");
        let index =
            json!({"manifests": [foreign, offer(digest("2"), "v2"), offer(digest("3"), "v3")]});
        let Ok(ImageDocument::Index(all)) = ImageDocument::parse(index.to_string().as_bytes())
        else {
            panic!("an entry with another digest algorithm invalidates the index");
        };
        for (level, expected) in [(1, None), (2, Some("2")), (3, Some("3")), (4, Some("3"))] {
            let host = Platform::from_rust_arch("x86_64").with_amd64_level(level);
            let found = select_for_platform(&all, &host).ok();
            assert_eq!(
                found.map(|entry| entry.digest().to_string()),
                expected.map(digest)
            );
        }
        let only = json!({"manifests": [foreign]}).to_string();
        let error = ImageDocument::parse(only.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("only \"sha512:"), "{error}");
    }

    #[test]
    fn images_of_a_layout_have_names() {
        let image = |tag: &str| {
            descriptor(json!({"digest": digest(tag), "annotations": {ANNOTATION_REF_NAME: tag}}))
        };
        let all = json!([image("a"), image("b"), image("b")]);
        let all: Vec<Descriptor> = serde_json::from_value(all).unwrap();
        for (tag, count, must_choose) in [
            (None, 3, true),
            (Some("a"), 1, false),
            (Some("b"), 2, false),
            (Some("c"), 0, false),
        ] {
            let found = filter_by_tag(all.clone(), tag);
            assert_eq!(
                (found.len(), is_ambiguous(&found)),
                (count, must_choose),
                "{tag:?}"
            );
        }
    }

    #[test]
    fn the_process_configuration_is_parsed() {
        let config = json!({
            "os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": [digest("a")]},
            "config": {
                "Entrypoint": ["/run"], "Cmd": null, "Env": ["PATH=/bin", "A=b=c"], "User": "1:2",
                "WorkingDir": "/w", "StopSignal": "SIGQUIT", "Volumes": {"/data": {}},
            },
        });
        let bytes = config.to_string();
        let found =
            ParsedImageConfig::parse(bytes.as_bytes(), Some(&Platform::from_rust_arch("x86_64")))
                .unwrap();
        let expected = ImageConfig {
            entrypoint: vec!["/run".to_owned()],
            cmd: vec![],
            env: [("PATH", "/bin"), ("A", "b=c")]
                .map(|(n, v)| (n.to_owned(), v.to_owned()))
                .to_vec(),
            user: "1:2".to_owned(),
            working_dir: "/w".to_owned(),
            stop_signal: "SIGQUIT".to_owned(),
            volumes: vec!["/data".to_owned()],
        };
        assert_eq!(
            (found.process, found.diff_ids),
            (expected, vec![Digest::compute(b"a")])
        );
        let fault =
            ParsedImageConfig::parse(bytes.as_bytes(), Some(&Platform::from_rust_arch("aarch64")))
                .unwrap_err();
        assert!(fault.to_string().contains("is for linux/amd64"), "{fault}");
    }

    #[test]
    fn a_configuration_may_have_nulls_and_omit_fields() {
        let config = json!({
            "created": null, "history": null, "rootfs": {"diff_ids": null},
            "config": {"Labels": {"a": null}, "ExposedPorts": {"80/tcp": null}, "Volumes": null},
        });
        let host = Platform::from_rust_arch("x86_64");
        let found = ParsedImageConfig::parse(config.to_string().as_bytes(), Some(&host)).unwrap();
        assert_eq!((found.diff_ids, found.process), Default::default());

        let chart = ParsedImageConfig::parse(br#"{"name": "chart"}"#, None).unwrap_err();
        assert!(chart.to_string().contains("rootfs"), "{chart}");
    }

    #[test]
    fn saved_images_have_names() {
        let saved = json!({"Config": "c.json", "RepoTags": ["t/bb:1"], "Layers": ["a/layer.tar"]});
        let saved: DockerArchiveEntry = serde_json::from_value(saved).unwrap();
        for (name, expected) in [
            ("t/bb:1", true),
            ("docker.io/t/bb:1", true),
            ("t/bb", false),
        ] {
            assert_eq!(saved.is_named(name), expected, "{name}");
        }
    }
}
