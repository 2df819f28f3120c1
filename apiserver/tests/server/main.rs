//! Integration tests of the whole server over real TLS on loopback, with independent clients:
//! kube-rs, and raw sockets that send garbage. `e2e/tests/compat` tests it with kubectl.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod alerts;
mod audit;
mod ca_and_join_tokens;
mod certificates;
mod clients;
mod config;
mod connection_limits;
mod console_sessions;
mod controllers;
mod conversions;
mod events;
mod exec;
mod extensions;
mod fair_queueing;
mod frames;
mod hostile;
mod invalid_credentials;
mod joins;
mod kinds;
mod load_balancer;
mod logs;
mod permissions;
mod policies;
mod pool_access;
mod raw_client;
mod reauthorization;
mod reviews;
mod revocations;
mod rig;
mod rotation;
mod services;
mod snapshots;
mod tenants;
mod tokens;
mod tricks;
mod tunnels;
mod vault;
mod views;
mod watch_property;
mod watches;
mod websockets;
mod wire;
