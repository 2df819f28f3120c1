//! A second build of the library, as an example, for `tests/java`. Cargo builds examples for tests,
//! but not a cdylib that only Java loads.

mod driver;
mod edge;
mod frames;
mod http;
mod masters;
mod zookeeper;
