//! The pure part of image handling: references, registry and archive formats, and garbage
//! collection.
//!
//! `edge/image.rs` opens the connections and writes the files.

pub(crate) mod digest;
pub(crate) mod error;
pub(crate) mod name;

pub(crate) mod login;
pub(crate) mod manifest;
pub(crate) mod sources;

pub(crate) mod image_store;
pub(crate) mod layer_entry;
pub(crate) mod pax;
pub(crate) mod progress;
