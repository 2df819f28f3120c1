//! The whole server over real TLS on loopback, judged by clients that know nothing of it: kube-rs,
//! and a crowd that sends garbage. kubectl judges it in `e2e/tests/compat`.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod alerts;
mod audit;
mod authority;
mod certificates;
mod clients;
mod config;
mod conversions;
mod crowds;
mod dead;
mod events;
mod frames;
mod hostile;
mod inside;
mod joins;
mod kinds;
mod lines;
mod logs;
mod policies;
mod pool_access;
mod reviews;
mod revocations;
mod rig;
mod rights;
mod rotation;
mod snapshots;
mod socket;
mod sockets;
mod strangers;
mod tenants;
mod tokens;
mod tricks;
mod vault;
mod warrants;
mod watch_property;
mod watches;
mod wire;
