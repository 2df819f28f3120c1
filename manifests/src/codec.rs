//! The two ways to decode JSON into a type: from text and from a tree.
//!
//! serde compiles a type's decoder again for each kind of input and, with optimisation, in each
//! crate that uses it. The decoder of a Pod is megabytes of code. These functions keep the inputs
//! at two, and rustc reuses an `#[inline(never)]` instance that a dependency already has.

use serde::Deserialize;
use serde_json::{Result, Value};

/// Decodes JSON text.
#[inline(never)]
pub fn from_slice<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T> {
    serde_json::from_slice(text)
}

/// Decodes JSON text, with the decoder of [`from_slice`].
pub fn from_str<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    from_slice(text.as_bytes())
}

/// Decodes a JSON tree.
#[inline(never)]
pub fn from_value<'a, T: Deserialize<'a>>(tree: &'a Value) -> Result<T> {
    T::deserialize(tree)
}
