//! The harness of the end-to-end tests and benchmarks. It runs clusters of the real `stoa` binary,
//! drives them as a user would (kube clients, `kubectl`, `stoa`, plain HTTP), and injects faults.
//!
//! This crate holds no product logic, and the product does not link it. The tests are black-box:
//! they observe a cluster only through the API, the files that tasks write, and `/proc`.
//!
//! Start reading at `cluster.rs` (start, kill, wipe, restart), then `campaign.rs` (the central
//! guarantee: every task runs exactly once, whichever process is killed).
//!
//! `multi_host.rs` tests operator procedures: servers and agents on separate hosts are upgraded,
//! lost, partitioned and restored. `containers.rs` checks the guarantees of tasks with images.
//! `real_host.rs` takes the package through reboots, power cuts and other faults in a VM.
//!
//! The store is also tested alone, without the API server: `node.rs` (a bare replica as a process),
//! `store_cluster.rs` (a cluster of them), `nemesis.rs` (network partitions and power loss),
//! `fault_test.rs` (the fault tests) and `check.rs` (the linearizability checker).
//!
//! `e2e/tests/cluster` has one file per guarantee, each with its own cluster. `e2e/tests/store`
//! runs short versions of the fault tests, and `stoa-e2e store` the full-length ones.
#![expect(
    clippy::disallowed_methods,
    reason = "end-to-end tests use real processes and clocks"
)]

pub mod cluster;

pub mod host;

pub mod haproxy;

pub mod process;

mod named_processes;

pub mod connect;

pub mod certificates;

pub mod command;

pub mod prerequisite;

pub mod members;

pub mod objects;

pub mod transaction;

pub mod wait;

pub mod problems;

pub mod error;

pub mod campaign;

pub mod multi_host;

pub mod real_host;

pub mod containers;

pub mod csi;

pub mod simulated_nodes;

pub mod compare;

pub mod grpc;

pub mod mesos;

pub mod measurement;

pub mod fuzz;

// Store-only tests, in reading order.
pub mod node;

pub mod store_cluster;

pub mod nemesis;

mod check;

pub mod fault_test;

pub use cluster::{ClusterConfig, TestCluster};
pub use error::{TestError, TestResult};
pub use measurement::Measurement;
