//! Tests of the listener over real sockets, with raw bytes.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod connections;
mod fixture;
mod requests;
mod slow;
mod streams;
