//! The non-resource paths that have hard-wired rules.

use crate::rbac::rule::path_matches;

/// The documents with which others verify service account tokens.
pub const ISSUER_PATHS: &[&str] = &["/.well-known/openid-configuration", "/openid/v1/jwks"];

/// Paths that need no credentials.
const PUBLIC_PATHS: [&str; 4] = ["version", "healthz", "livez", "readyz"];

/// Paths that show the state of the whole cluster, or all its data.
pub(super) const PRIVILEGED_PATHS: [&str; 2] = ["metrics", "stoa"];

/// Discovery paths.
pub const DISCOVERY_PATHS: &[&str] = &[
    "/api",
    "/api/*",
    "/apis",
    "/apis/*",
    "/healthz",
    "/livez",
    "/openapi",
    "/openapi/*",
    "/readyz",
    "/version",
    "/version/",
];

/// True for discovery paths.
pub(super) fn is_discovery(path: &str) -> bool {
    DISCOVERY_PATHS.iter().any(|own| path_matches(own, path))
}

pub(super) fn first_segment(path: &str) -> &str {
    path.trim_start_matches('/')
        .split('/')
        .next()
        .unwrap_or_default()
}

pub(super) fn is_public(path: &str) -> bool {
    PUBLIC_PATHS.contains(&first_segment(path))
}
