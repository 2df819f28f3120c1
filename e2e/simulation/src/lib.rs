//! The API server, the controllers and the agents on one thread under one seed.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]
