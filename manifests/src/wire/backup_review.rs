//! `backupreviews`: tells a backup whether what its user may not read exists at all.

use serde::{Deserialize, Serialize};

use crate::kinds::API_VERSION;

/// The request has what the user may not read. The response has the part of it that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReview {
    /// Each is a group and a plural. In the response, the namespace has objects of them.
    pub resources: Vec<(String, String)>,
    /// Full names of images. In the response, they are from `stoa image load`.
    pub images: Vec<String>,
}

impl BackupReview {
    /// The resource.
    pub const PLURAL: &str = "backupreviews";

    /// Returns the path to which it is POSTed.
    #[must_use]
    pub fn path(namespace: &str) -> String {
        let plural = Self::PLURAL;
        format!("/apis/{API_VERSION}/namespaces/{namespace}/{plural}")
    }
}
