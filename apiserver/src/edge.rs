//! HTTP and TLS: everything between a socket and the engine. It makes no decisions about objects.
//!
//! A request arrives through `transport/` (TLS, HTTP, connection limits), and passes the layers of
//! `pipeline.rs`. `routes.rs` selects its permission, which `authorize.rs` checks, and one of
//! `handlers/`, which gets its arguments from `extract.rs`.

pub(crate) mod transport;

pub(crate) mod pipeline;

pub(crate) mod routes;

mod authorize;

pub(crate) mod extract;

pub(crate) mod auth;

pub(crate) mod throttles;

pub(crate) mod audit;

pub(crate) mod handlers;

pub(crate) mod live;

pub(crate) mod usage_history;

pub(crate) mod snapshots;

pub(crate) mod archive_files;

pub(crate) mod agent_conditions;

pub(crate) mod chunk_files;

pub(crate) mod console_prefetch;

pub(crate) mod explanations;

pub(crate) mod extension_states;

pub(crate) mod metrics;

pub(crate) mod options;

pub(crate) mod process_stats;

pub(crate) mod snapshot_status;

pub(crate) mod store_txn;

pub(crate) mod usage_collector;

pub(crate) mod problem_counts;

pub(crate) mod outages;

pub(crate) mod controller_health;

pub(crate) mod documents;

pub(crate) mod context;
