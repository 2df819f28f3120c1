//! All code that uses the network, the clock or randomness.

mod autoscaler;

mod source;

mod service;

pub use service::{WorkloadsError, run};
