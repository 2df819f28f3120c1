//! HTTP and TLS: everything between a socket and the engine. It makes no decisions about objects.
//!
//! A request passes through `listener.rs` (TLS and limits; `connection_limits.rs` counts
//! unauthenticated connections), `http2.rs` (or hyper's HTTP/1.1 over `write_coalescing.rs`) and
//! `pipeline.rs` (request id, audit, panics, authentication). `request_info.rs` parses its URL,
//! which routes it to one of `discovery_docs.rs`, `health.rs`, `metrics.rs`, `stoa_routes.rs`
//! (Stoa's own endpoints), `resources.rs` (the engine), `reviews.rs` or `watch.rs`.
//! `reauthorizer.rs` closes watches whose user has lost the permission.

pub(crate) mod listener;

pub(crate) mod write_coalescing;

pub(crate) mod connection_limits;

pub(crate) mod http2;

pub(crate) mod header_checks;

pub(crate) mod flow_control;

pub(crate) mod audit;

pub(crate) mod pipeline;

pub(crate) mod token_auth;

pub(crate) mod access_grant;

pub(crate) mod reauthorizer;

pub(crate) mod token_file;

pub(crate) mod request_info;

pub(crate) mod negotiate;

pub(crate) mod discovery_docs;

pub(crate) mod health;

pub(crate) mod metrics;

pub(crate) mod process_stats;

pub(crate) mod snapshot;

pub(crate) mod resources;

pub(crate) mod watch;

pub(crate) mod upgrade;

pub(crate) mod websocket;

pub(crate) mod tunnels;

pub(crate) mod stoa_routes;

pub(crate) mod inventory;

pub(crate) mod agent_config;

pub(crate) mod reviews;

pub(crate) mod join;

pub(crate) mod join_tokens;

pub(crate) mod cert_rotation;

pub(crate) mod ca_rotation;

pub(crate) mod token_request;

pub(crate) mod agent_proxy;

pub(crate) mod exec;

pub(crate) mod request_body;

pub(crate) mod response;

pub(crate) mod compress;

pub(crate) mod deadline_body;

pub(crate) mod context;

pub(crate) mod in_process_client;

pub(crate) mod join_client;
