//! Has no code, and depends on every library of the workspace, with the features that tests add.
//!
//! Cargo unifies features only among the packages that a command selects. This package is a default
//! member and every crate's dev-dependency, so `cargo run`, `cargo test` and `cargo test -p` all use
//! one build of each library, and the tests need no further download. `cargo install` and
//! `cargo build -p stoa` do not select it, so a release has none of the tests' features.
