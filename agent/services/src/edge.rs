//! Everything with I/O: the watches, the listeners and the connections to endpoints.

pub(crate) mod ambient;

mod net;

mod idle_stream;

mod limiter;

pub(crate) mod handle;

pub(crate) mod handover;

mod saved_file;

pub(crate) mod watch;

pub(crate) mod events;

pub(crate) mod dns;

pub(crate) mod proxy;

pub(crate) mod forward;

pub(crate) mod ingress;

#[cfg(test)]
mod test_support;
