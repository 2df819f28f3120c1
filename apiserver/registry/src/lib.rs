//! The rules of the API: what each verb does to stored objects, the strategy of each built-in kind,
//! admission and authorization. Kubernetes calls this layer the registry.
//!
//! It never waits, reads a clock, calls a webhook or commits. It plans a transaction on a view of the
//! store, and the crate `apiserver` does the rest.
//!
//! Start with `write.rs` (a write and its context), then `verbs/create.rs`, `kinds.rs` (the table of
//! strategies) and `verbs/admit.rs` (the admission chain).
//!
//! Unit tests cover single rules. The engine tests of `apiserver` run the verbs on a real store.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod write;

pub mod verbs;

pub mod kinds;

pub mod plugins;

pub mod admission;

pub mod apply_order;

pub mod draft;

mod field;

pub mod staged_txn;

pub mod data_version;

pub mod migrations;

mod eviction_migration;

pub mod launches;

pub mod uploads;

pub mod ended_work;

pub mod read;

pub mod authorize;

pub mod rbac;

pub mod vault;

mod secret_values;

pub mod ids;

pub mod service_ranges;

pub mod task_fields;

pub mod event_fields;

pub mod csr_pem;

pub mod duration;

#[cfg(test)]
mod testing;
