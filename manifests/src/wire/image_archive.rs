//! `/apis/stoa.dev/v1/imagearchives`: the archives of `stoa image load` that the servers keep for
//! agents that join later.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};

/// The name of an image, and the archive that contains it. The servers store it in this form.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchivedImage {
    /// The full name, such as `docker.io/library/app:dev`.
    pub name: String,
    /// The archive's id: a UUID that the client has chosen.
    pub archive: String,
    /// The archive's size.
    pub size_bytes: u64,
    /// When it was uploaded.
    pub loaded_at: Time,
}

/// The body of requests and responses at [`ArchivedImage::PATH`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ArchivedImageList {
    /// The images.
    pub items: Vec<ArchivedImage>,
    /// In a response, the cluster id, in decimal. A restore creates a new one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster: String,
}

impl ArchivedImage {
    /// GET lists the names, POST adds or replaces some, and DELETE removes that of `?name=`.
    pub const PATH: &str = "/apis/stoa.dev/v1/imagearchives";

    /// The size of every chunk of an archive but the last. It fits in the body of any request.
    pub const CHUNK_BYTES: usize = 2 << 20;

    /// Returns the path at which a chunk is uploaded with POST, and downloaded with GET.
    #[must_use]
    pub fn chunk_path(archive: &str, index: u64) -> String {
        format!("{}/{archive}/chunk?index={index}", Self::PATH)
    }

    /// Returns the number of the archive's chunks.
    #[must_use]
    pub const fn chunks(&self) -> u64 {
        self.size_bytes.div_ceil(Self::CHUNK_BYTES as u64)
    }
}
