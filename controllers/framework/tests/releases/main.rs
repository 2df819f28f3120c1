//! A program that uses the stable items of the libraries as the last release offered them.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod v0_5_0;
