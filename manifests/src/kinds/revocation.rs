//! `Revocation`: credentials that the servers reject before they expire.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Revokes credentials before they expire. Deleting the Revocation makes them valid again.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Revocation",
    plural = "revocations",
    singular = "revocation",
    shortname = "rvk",
    category = "stoa",
    derive = "PartialEq",
    validation = kube::core::Rule::new("self.spec == oldSelf.spec")
        .field_path(".spec")
        .message("a revocation is immutable; delete it and create another"),
    printcolumn(name = "User", type_ = "string", json_path = ".spec.user"),
    printcolumn(name = "Serial", type_ = "string", json_path = ".spec.serial"),
    printcolumn(name = "Token", type_ = "string", json_path = ".spec.token"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".spec.reason"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct RevocationSpec {
    /// Revokes the certificate with this serial number, in hexadecimal as printed by `openssl x509
    /// -serial`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Revokes the token with this id: the `jti` of a service account token, or the fourth part of
    /// a join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Revokes all credentials issued to this user up to `issuedBefore`. An agent's user is
    /// `stoa:agent:NAME`; join tokens belong to `stoa:joiner:agent` and `stoa:joiner:server`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// With `user`: credentials issued after this time stay valid. Defaults to this object's
    /// creation time. Tokens without an issue time (static and bootstrap tokens) count as older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "time")]
    pub issued_before: Option<Time>,
    /// A human-readable reason for the revocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
}

fn time(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "string", "format": "date-time", "nullable": true })
}
