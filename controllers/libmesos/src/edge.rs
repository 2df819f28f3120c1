//! All I/O: JNI, the network and the clock.
#![allow(clippy::disallowed_methods, reason = "this module reads the clock")]

mod connection;
mod detect;
mod java;
mod natives;
mod runtime;
mod storage;
mod system;
mod tls;
