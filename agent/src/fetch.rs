//! The pure part of the fetcher, which downloads a run's `uris`: URLs, file names, archive formats,
//! HTTP responses, the cache, and error messages.
//!
//! `edge/fetch.rs` opens the connections and writes the files.

pub(crate) mod address;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod sandbox_path;

pub(crate) mod fetch_cache;
pub(crate) mod item;
pub(crate) mod progress;
pub(crate) mod response;
