//! `Throttle`: a limit on the request rate of one user.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Limits the request rate of one user. Deleting the Throttle ends the limit.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Throttle",
    plural = "throttles",
    singular = "throttle",
    shortname = "thr",
    category = "stoa",
    derive = "PartialEq",
    validation = kube::core::Rule::new("!self.spec.user.startsWith('stoa:agent:')")
        .field_path(".spec.user")
        .message("a throttled agent would miss its heartbeats; drain or revoke it instead"),
    printcolumn(name = "User", type_ = "string", json_path = ".spec.user"),
    printcolumn(name = "Rate", type_ = "integer", json_path = ".spec.requestsPerSecond"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".spec.reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct ThrottleSpec {
    /// The user, as `stoa top clients` prints it. Members of `system:masters`, servers and agents
    /// are never throttled.
    #[schemars(length(min = 1, max = 1024))]
    pub user: String,
    /// Requests that each server accepts per second. Further ones get 429. If a user has several
    /// Throttles, the lowest rate applies.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub requests_per_second: u32,
    /// A human-readable reason for the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
}
