//! The `stoa.dev` API types, for use with `kube`, and exact arithmetic on resources.
//!
//! ```
//! use stoa_manifests::kinds::{Task, TaskSpec};
//! use stoa_manifests::resources::ResourceList;
//!
//! let spec = TaskSpec {
//!     framework: "batch".to_owned(),
//!     command: vec!["echo".to_owned(), "hello".to_owned()],
//!     resources: "cpus=0.5;mem=64Mi".parse().unwrap(),
//!     ..TaskSpec::default()
//! };
//! let task = Task::new("hello", spec);
//!
//! let offered: ResourceList = "cpus=2;mem=1Gi".parse().unwrap();
//! let needed = task.spec.resources.exact().unwrap();
//! assert!(offered.exact().unwrap().contains(&needed));
//! ```
//!
//! **Stable** between releases are the types and fields of [`kinds`] and [`bundle`], [`resources`],
//! [`lifecycle::TaskState`], and the items shown in [`accept`]. The other modules show the types of
//! those fields. Types gain fields and variants as the API does: write `..Default::default()`, or decode
//! a manifest, and give a `match` a wildcard arm. Hidden items are public for Stoa's own crates.
//!
//! The crate does no I/O, reads no clock, uses no randomness and knows neither the store nor the
//! network. Everything is a pure function of its arguments.

// Start reading at `lifecycle.rs`, then `resources.rs`, then `kinds/task.rs`.
//
// Tests are table-driven: the lifecycle over every state and event, arithmetic against a
// wide-integer model, decoding against annotated documents, and every file in `examples/`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod lifecycle;

mod task_state;

pub mod resources;

#[doc(hidden)]
pub mod subnet;

pub mod kinds;

#[doc(hidden)]
pub mod names;

#[doc(hidden)]
pub mod pod_group;
#[doc(hidden)]
pub mod ports;

#[doc(hidden)]
pub mod signal;

#[doc(hidden)]
pub mod sizes;

pub mod condition;

pub mod duration;

pub mod explain;

#[doc(hidden)]
pub mod jsonpath;

#[doc(hidden)]
pub mod pattern;

#[doc(hidden)]
pub mod url;

pub mod bundle;

#[doc(hidden)]
pub mod references;

#[doc(hidden)]
pub mod selector;

mod label_operator;

#[doc(hidden)]
pub mod feasibility;

pub mod dependency;

pub mod accept;

#[doc(hidden)]
pub mod derived;

#[doc(hidden)]
pub mod data_version;

#[doc(hidden)]
pub mod entitlement;

#[doc(hidden)]
pub mod storage;

#[doc(hidden)]
pub mod csi;

#[doc(hidden)]
pub mod workload;

mod ownership;

#[doc(hidden)]
pub mod restore;

#[doc(hidden)]
pub mod ingress;

#[doc(hidden)]
pub mod mesos_dns;

#[doc(hidden)]
pub mod wire;

#[doc(hidden)]
pub mod client_load;

#[doc(hidden)]
pub mod stored_bytes;

#[doc(hidden)]
pub mod task_quota;

#[doc(hidden)]
pub mod token;

#[doc(hidden)]
pub mod codec;

#[doc(hidden)]
pub mod value_budget;

#[doc(hidden)]
pub mod text;

#[doc(hidden)]
pub mod decode;

#[doc(hidden)]
pub mod schema;

#[doc(hidden)]
pub mod validate;
