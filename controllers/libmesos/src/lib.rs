//! `libmesos.so`: the JNI half of Mesos's Java bindings, so that Spark, Flink and other JVM
//! frameworks run against Stoa unmodified.
//!
//! The Java drivers call this library and expect callbacks on their `Scheduler` or `Executor`. The
//! library implements both on top of the Mesos HTTP API, and keeps `State` and `Log` on Stoa's
//! servers. It only logs to stderr, opens no port, and writes no files.
//!
//! Start reading at `driver.rs`, the pure state machine: events in, calls and callbacks out.
//! `proto.rs`, `record_io.rs`, `zookeeper.rs`, `masters.rs` and `storage.rs` have the wire
//! formats, and `tls.rs` reads the TLS settings. `edge` has the threads, the connections and JNI.
//!
//! Each file has its own unit tests. `edge/runtime/tests.rs` runs complete drivers against a mock
//! master, and `tests/java` does the same in a real JVM. `e2e/tests/mesos/jvm.rs` runs the real
//! Mesos jar against real servers.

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
