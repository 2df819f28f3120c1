//! Builds the library a second time, as a Cargo example, for use by `tests/java`. When Cargo runs
//! tests, it builds examples, but it does not build a cdylib that only Java loads.

mod driver;
mod edge;
#[cfg(test)]
mod fields;
mod masters;
mod proto;
mod record_io;
mod storage;
mod tls;
mod zookeeper;
