//! `Upload`: the files or the items that a user has sent for her work (docs/decisions/101-uploads.md).
//!
//! The object only lists chunks. Their bytes are in files on the servers, outside the store.
//!
//! # Sending
//!
//! All paths start with `/apis/stoa.dev/v1/namespaces/NS`. Every request may be repeated.
//!
//! 1. Cut the content into chunks of 1 byte to 2 MiB, at any positions, and hash them.
//! 2. `POST /uploadrequests` with the JSON `{"content": "Files", "chunks": [{"sha256": "…", "bytes": 9}]}`.
//!    The response is `{"name": "files-…", "missing": ["SHA256", …]}`. The name depends only on the
//!    user and the request. If `missing` is empty, work may name the Upload, and nothing else is needed.
//! 3. `POST /uploads/NAME/chunk?sha256=SHA256` with the bytes of each missing chunk, about four at a
//!    time, to any server. The response is 204 once a majority of the servers has the chunk on disk.
//! 4. Repeat step 2, which completes the Upload. `missing` is now empty, unless a server has been lost.
//!
//! # Reading
//!
//! `GET /uploads/NAME` returns the object, and `GET /uploads/NAME/chunk?sha256=SHA256` one chunk. An
//! agent may read the Uploads that a task bound to it names.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::API_VERSION;

/// Files or items that a user has sent with `stoa run --send` or `--each`. The servers write it, and
/// delete it an hour after the last work that names it.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Upload",
    plural = "uploads",
    singular = "upload",
    shortname = "upl",
    namespaced,
    status = "UploadStatus",
    derive = "PartialEq",
    printcolumn(name = "User", type_ = "string", json_path = ".spec.user"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.bytes"),
    printcolumn(name = "Complete", type_ = "boolean", json_path = ".status.complete"),
    printcolumn(name = "Unused", type_ = "date", json_path = ".status.unusedSince"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct UploadSpec {
    /// What the bytes are.
    pub content: UploadContent,
    /// The content is these chunks, concatenated.
    #[serde(default)]
    pub chunks: Vec<UploadChunk>,
    /// Who has sent it. Only an administrator may name another user.
    #[serde(default)]
    pub user: String,
}

/// The format of an Upload, which also decides who may read it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UploadContent {
    /// An uncompressed tar of regular files, directories and symbolic links. Only its user and
    /// administrators may read it, or name it in work.
    #[default]
    Files,
    /// UTF-8 items, each followed by a zero byte. Whoever may view the namespace may read them.
    Items,
}

/// A part of an Upload's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadChunk {
    /// The SHA-256 of its bytes, in lowercase hexadecimal.
    pub sha256: String,
    /// Its size, from 1 byte to 2 MiB.
    pub bytes: u32,
}

/// Observed state of an Upload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UploadStatus {
    /// The size of the content.
    #[serde(default)]
    pub bytes: u64,
    /// Whether a majority of the servers has got every chunk. Only then may work name the Upload.
    #[serde(default)]
    pub complete: bool,
    /// For complete `Items`: their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<u32>,
    /// Since when no work has named it, and nobody has sent it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_since: Option<Time>,
}

/// The response to a POST of an [`UploadSpec`] to [`Upload::request_path`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadResponse {
    /// The name of the Upload.
    pub name: String,
    /// The SHA-256 of each chunk that must still be sent, once. If there is none, the Upload is complete.
    pub missing: Vec<String>,
}

impl Upload {
    /// The largest chunk. It fits in the body of any request.
    pub const CHUNK_BYTES_MAX: usize = 2 << 20;

    /// The most chunks of one Upload, which keeps the object below 1 MiB.
    pub const CHUNKS_MAX: usize = 8_192;

    /// The largest content of `Files`.
    pub const BYTES_MAX: u64 = 4 << 30;

    /// The largest content of `Items`: a million long paths. Readers hold it in memory.
    pub const ITEMS_BYTES_MAX: u64 = 256 << 20;

    /// The longest item. Linux takes 128 KiB in one argument, which may have other text too.
    pub const ITEM_BYTES_MAX: usize = 64 << 10;

    /// The entry of a ResourceQuota that limits the bytes of all Uploads in its namespace.
    pub const QUOTA_ENTRY: &str = "count/uploaded-bytes.stoa.dev";

    /// The resource that takes an [`UploadSpec`], and returns an [`UploadResponse`].
    pub const REQUESTS_PLURAL: &str = "uploadrequests";

    /// Returns the path to which an [`UploadSpec`] is POSTed.
    #[must_use]
    pub fn request_path(namespace: &str) -> String {
        let plural = Self::REQUESTS_PLURAL;
        format!("/apis/{API_VERSION}/namespaces/{namespace}/{plural}")
    }

    /// Returns the path of the object.
    #[must_use]
    pub fn path(namespace: &str, name: &str) -> String {
        format!("/apis/{API_VERSION}/namespaces/{namespace}/uploads/{name}")
    }

    /// Returns the path at which a chunk is sent with POST, and read with GET.
    #[must_use]
    pub fn chunk_path(namespace: &str, name: &str, chunk: &UploadChunk) -> String {
        let upload = Self::path(namespace, name);
        format!("{upload}/chunk?sha256={}", chunk.sha256)
    }
}

impl UploadSpec {
    /// Returns the size of the content.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum()
    }
}
