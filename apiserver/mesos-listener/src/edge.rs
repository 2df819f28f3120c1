//! All code that uses sockets, clocks or `/proc`.

pub(crate) mod local_trust;
pub mod owner;
mod read_body;
pub(crate) mod record_stream;
pub(crate) mod serve;
mod socket;
