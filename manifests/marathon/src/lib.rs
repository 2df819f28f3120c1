//! Converts the files of Marathon and Chronos to manifests.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]
