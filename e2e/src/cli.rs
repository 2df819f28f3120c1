//! The subcommands of `stoa-e2e`, one per file, each with its flags, output and exit code.

pub(crate) mod allocation;
pub(crate) mod bench;
pub(crate) mod bench_agent;
pub(crate) mod bench_allocator;
pub(crate) mod bench_api;
pub(crate) mod bench_console;
pub(crate) mod bench_failover;
pub(crate) mod bench_growth;
pub(crate) mod bench_mesos;
pub(crate) mod bench_overload;
pub(crate) mod bench_pods;
pub(crate) mod bench_store;
pub(crate) mod bench_tasks;
pub(crate) mod bench_traffic;
pub(crate) mod bench_workloads;
pub(crate) mod campaign;
pub(crate) mod compare;
pub(crate) mod containers;
pub(crate) mod cost;
pub(crate) mod csi;
pub(crate) mod install;
pub(crate) mod mesos;
pub(crate) mod multi_host;
pub(crate) mod new_kind;
pub(crate) mod node;
pub(crate) mod real_host;
pub(crate) mod simulate_nodes;
pub(crate) mod simulate_workloads;
pub(crate) mod store;
pub(crate) mod systems;
pub(crate) mod usage;

mod results;
mod scenarios;
mod sources;
