//! A task's `uris`, validated and resolved.

use std::path::{Path, PathBuf};

use stoa_manifests::kinds::Uri;
use stoa_manifests::validate::uris::{self, UriSource};
use stoa_runtime::FetchSpec;

use super::address::FetchUrl;
use super::format::ArchiveFormat;
use super::sandbox_path::SandboxPath;

/// One file to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchItem {
    /// The URL with its secrets removed, for use in messages.
    pub(crate) redacted_url: String,
    /// Where to fetch the file from.
    pub source: FetchSource,
    /// The destination in the sandbox.
    pub(crate) destination: SandboxPath,
    /// Whether to make the file executable.
    pub(crate) is_executable: bool,
    /// The archive format and target directory, if the file is to be extracted.
    pub(crate) unpack: Option<(ArchiveFormat, SandboxPath)>,
    /// Whether to cache the file for other tasks.
    pub(crate) is_cached: bool,
    /// The expected SHA-256, in lower-case hex.
    pub(crate) digest: Option<String>,
}

/// Where a file is fetched from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchSource {
    /// An HTTP(S) server.
    Web(FetchUrl),
    /// A file on this host.
    Local(PathBuf),
}

impl FetchItem {
    /// Returns the file name, for messages.
    pub fn name(&self) -> String {
        let name = self.destination.path().file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    fn new(uri: &Uri, at_top: bool) -> Result<Self, String> {
        let redacted_url = uris::redacted(&uri.value);
        let invalid = |reason: &str| format!("cannot fetch {redacted_url}: {reason}");
        let source = match uris::parse_source(&uri.value).map_err(|reason| invalid(&reason))? {
            UriSource::Http(address) => {
                FetchSource::Web(FetchUrl::parse(address).map_err(|reason| invalid(&reason))?)
            }
            UriSource::Local(path) => FetchSource::Local(path.into()),
        };
        let name = uri
            .output
            .as_deref()
            .unwrap_or(uris::default_file_name(&uri.value));
        if let Some(reason) = uris::output_path_error(name) {
            return Err(invalid(&format!("its output {name:?} {reason}")));
        }
        let destination = SandboxPath::parse(Path::new(name)).map_err(invalid)?;
        let digest = match &uri.digest {
            Some(digest) => {
                let digits = uris::sha256_hex(digest);
                let reason = "its digest is not sha256: and 64 hexadecimal digits";
                Some(digits.ok_or_else(|| invalid(reason))?.to_ascii_lowercase())
            }
            None => None,
        };
        let dir = if at_top {
            SandboxPath::default()
        } else {
            destination.parent()
        };
        let is_packed = !uri.executable && uri.extract.unwrap_or(true);
        let format = if is_packed {
            ArchiveFormat::from_file_name(name)
        } else {
            None
        };
        Ok(Self {
            source,
            is_executable: uri.executable,
            unpack: format.map(|format| (format, dir)),
            is_cached: uri.cache,
            destination,
            digest,
            redacted_url,
        })
    }
}

/// Returns every file that a run needs.
///
/// # Errors
/// A description of the first invalid URI.
pub fn items(files: &FetchSpec) -> Result<Vec<FetchItem>, String> {
    let items = files
        .uris
        .iter()
        .map(|uri| FetchItem::new(uri, files.at_top));
    items.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn item(uri: &Value, at_top: bool) -> Result<FetchItem, String> {
        FetchItem::new(&serde_json::from_value(uri.clone()).unwrap(), at_top)
    }

    #[test]
    fn uris_resolve_to_fetch_items() {
        for (uri, at_top, place, unpacked) in [
            (
                json!({"value": "http://h/a.tgz?b"}),
                false,
                "a.tgz",
                Some(""),
            ),
            (
                json!({"value": "http://h/a.tgz", "output": "lib/b.zip"}),
                false,
                "lib/b.zip",
                Some("lib"),
            ),
            (
                json!({"value": "http://h/a.tgz", "output": "lib/b.zip"}),
                true,
                "lib/b.zip",
                Some(""),
            ),
            (
                json!({"value": "/a/b.tgz", "extract": false}),
                false,
                "b.tgz",
                None,
            ),
            (
                json!({"value": "/a/b.tgz", "extract": true, "executable": true}),
                false,
                "b.tgz",
                None,
            ),
            (json!({"value": "file:///a/b.jar"}), false, "b.jar", None),
        ] {
            let item = item(&uri, at_top).unwrap();
            let dir = item.unpack.as_ref().map(|(_, dir)| dir.path());
            let expected = (Path::new(place), unpacked.map(Path::new));
            assert_eq!((item.destination.path(), dir), expected, "{uri}");
        }
    }

    #[test]
    fn errors_for_invalid_uris_omit_secrets() {
        for (uri, part) in [
            (
                json!({"value": "s3://u:hunter2@b/a"}),
                "cannot fetch s3://b/a: s3 is not supported",
            ),
            (json!({"value": "http://h/"}), "must name a file"),
            (json!({"value": "http://h:x/a"}), "its port is not a number"),
            (
                json!({"value": "/a", "output": "../b"}),
                "its output \"../b\" must not leave the sandbox",
            ),
            (
                json!({"value": "/a", "digest": "md5:1"}),
                "64 hexadecimal digits",
            ),
        ] {
            let reason = item(&uri, false).unwrap_err();
            assert!(
                reason.contains(part) && !reason.contains("hunter2"),
                "{reason}"
            );
        }
    }
}
