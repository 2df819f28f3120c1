//! All code that uses the network, the clock or randomness.

mod autoscaler;

mod service;

pub use service::{WorkloadsError, run};
