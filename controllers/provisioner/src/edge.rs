//! All code that uses the network, the clock or processes.

mod command;
mod hosts;
mod lender;
mod service;

pub use hosts::HostProvider;
pub use lender::Lender;
pub use service::{ProvisionOptions, run};
