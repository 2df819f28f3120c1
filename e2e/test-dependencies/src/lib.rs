//! Has no code, and depends on the crates and features that only tests use.
//!
//! Cargo downloads the dependencies of all default members and unifies their features. So after
//! `cargo run`, `cargo test` needs no network, and compiles no dependency again. `cargo install`
//! and `cargo build -p stoa` do not select this package, so a release has none of these features.
