//! `WritePlan`: the response of the subresource `plan`.

use serde::Serialize;

/// The write of a command, for a client to send with its own permissions.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WritePlan {
    /// What the write does, in the command's words.
    pub(super) effects: Vec<String>,
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) content_type: &'static str,
    /// JSON as text, because a browser would round its large numbers.
    pub(super) body: String,
}
