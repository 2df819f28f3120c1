//! The handlers of the routes. `pipeline.rs` has authenticated a request before it gets here.

pub(crate) mod agent_config;
pub(crate) mod agent_images;
pub(crate) mod agent_proxy;
pub(crate) mod ca_rotation;
mod claim_transfer;
pub(crate) mod console;
pub(crate) mod csi;
pub(crate) mod discovery_docs;
pub(crate) mod exec;
pub(crate) mod explanations;
pub(crate) mod health;
mod heartbeat;

mod gpus;
mod image_archives;
mod ingress_secrets;
mod scores;

pub(crate) mod aggregation;
pub(crate) mod inventory;
pub(crate) mod join;
mod kept_runs;
mod manifest_review;
pub(crate) mod mesos_access;
pub(crate) mod metrics;
mod node_lease;
mod node_proxy;
mod overview;
mod pod_container;
mod pod_proxy;
pub(crate) mod process_stats;
pub(crate) mod resources;
pub(crate) mod reviews;
mod run_history;
mod sandbox_files;
mod saved_logs;
mod search;
mod self_service;
mod server_load;
pub(crate) mod snapshot;
pub(crate) mod stoa_routes;
pub(crate) mod token_request;
mod top;
mod usage_history;
mod variables;
mod view;
pub(crate) mod watch;
