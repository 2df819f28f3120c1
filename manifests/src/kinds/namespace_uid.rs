//! What decides the uid of a namespace's user: the namespace's identity, or an administrator.

use std::ops::RangeInclusive;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Tells a namespace from earlier ones of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceIdentity {
    /// The Namespace's `metadata.uid`.
    pub uid: String,
    /// When it was created.
    pub creation_timestamp: Time,
}

/// The Namespace annotation that has the uid. The same number is the gid.
pub const UID_ANNOTATION: &str = "stoa.dev/uid";

/// Root and the system's accounts are below these. Between them are systemd's dynamic users and
/// `nobody`. Above them are the ids that agents allocate, for user namespaces and namespace users.
const ASSIGNABLE: [RangeInclusive<u32>; 2] = [1_000..=61_183, 65_536..=0x6fff_ffff];

/// Says which uids can be assigned.
pub const UID_RULE: &str = "must be a number from 1000 to 61183, or from 65536 to 1879048191; the \
    other ids belong to the system and to the agents";

/// Returns true if a namespace may have this uid.
#[must_use]
#[doc(hidden)]
pub fn is_assignable(uid: u32) -> bool {
    ASSIGNABLE.iter().any(|range| range.contains(&uid))
}

/// Parses the annotation.
///
/// # Errors
/// [`UID_RULE`].
#[doc(hidden)]
pub fn parse_uid(text: &str) -> Result<u32, &'static str> {
    let uid = text.parse().ok();
    uid.filter(|uid| is_assignable(*uid)).ok_or(UID_RULE)
}
