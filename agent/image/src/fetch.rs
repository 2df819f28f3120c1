//! The pure part of the fetcher, which downloads a run's `uris`: URLs, file names, archive formats,
//! HTTP responses, the cache, and error messages.
//!
//! `edge/fetch.rs` opens the connections and writes the files.

pub mod address;
pub(crate) mod error;
pub(crate) mod format;
pub mod sandbox_path;

pub(crate) mod fetch_cache;
pub mod item;
pub(crate) mod progress;
pub(crate) mod response;
