//! What the agent downloads for a run: images, from registries and archives into a store of unpacked
//! layers, and the files of its `uris`. The same tar code exports and imports volumes.
//!
//! Only `edge` opens connections, writes files and runs credential providers.
//!
//! Start reading at `edge.rs` for images, and at `edge/fetch.rs` for files.
//!
//! The tests pull and fetch from servers and archives that they create.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod fetch;

pub(crate) mod digest;
pub mod error;
pub mod name;

pub mod credential_provider;
pub mod loaded;
pub mod login;
pub(crate) mod manifest;
pub mod sources;

pub mod image_store;
pub(crate) mod layer_entry;
pub(crate) mod pax;
pub(crate) mod progress;

pub mod edge;
