//! The subcommands of `stoa-e2e`, one per file, each with its flags, output and exit code.

pub mod allocation;
pub mod bench;
pub mod bench_agent;
pub mod bench_allocator;
pub mod bench_api;
pub mod bench_mesos;
pub mod bench_store;
pub mod campaign;
pub mod containers;
pub mod mesos;
pub mod multi_host;
pub mod node;
pub mod store;

mod scenarios;
