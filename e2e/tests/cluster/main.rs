//! End-to-end tests of the cluster's guarantees, each on its own cluster of real processes.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test's unwrap is its assertion; what a benchmark measures is shown"
)]

mod age;
mod agent_groups;
mod agent_reset;
mod arrays;
mod bad_input;
mod blocking_admission;
mod broken_host;
mod campaign;
mod changes;
mod claims;
mod console_sign_in;
mod csi;
mod deleting;
mod doctor;
mod duplicate_host;
mod exec;
mod external;
mod framework_library;
mod gangs;
mod growth_cases;
mod interruptions;
mod isolation;
mod jobs;
mod leader_failover;
mod load_balancer;
mod logs;
mod lost_agent;
mod lost_majority;
mod migrations;
mod namespace_backup;
mod overview;
mod pipe;
mod pods;
mod problems;
mod quickstart;
mod quorum;
mod reservation;
mod restart;
mod restored;
mod retry;
mod service_proxy;
mod shares;
mod short_tasks;
mod simultaneous;
mod stateful_claims;
mod stateful_examples;
mod time;
mod tunnels;
mod uploads;
mod usage_history;
mod volumes;
mod why;
mod workload_histories;
