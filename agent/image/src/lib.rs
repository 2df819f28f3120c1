//! What the agent downloads for a run: images, from registries and archives into a store of unpacked
//! layers, its Uploads, and the files of its `uris`. The same tar code exports and imports volumes.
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
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only the names of images are used there")
)]

// The client commands use these on any system.
pub(crate) mod digest;
pub mod loaded;
pub mod magic;
pub mod name;

#[cfg(target_os = "linux")]
pub mod credential_provider;
#[cfg(target_os = "linux")]
pub mod edge;
#[cfg(target_os = "linux")]
pub mod error;
#[cfg(target_os = "linux")]
pub mod fetch;
#[cfg(target_os = "linux")]
pub mod image_store;
#[cfg(target_os = "linux")]
pub(crate) mod layer_entry;
#[cfg(target_os = "linux")]
pub mod login;
#[cfg(target_os = "linux")]
pub(crate) mod manifest;
#[cfg(target_os = "linux")]
pub(crate) mod pax;
#[cfg(target_os = "linux")]
pub(crate) mod progress;
#[cfg(target_os = "linux")]
pub mod sources;
