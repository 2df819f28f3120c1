//! The API server's object model: resource descriptors, keys, metadata, selectors, request bodies,
//! patches, CEL validation rules, and field ownership.
//!
//! This crate makes no authorization decisions, writes nothing and opens no connection. `served.rs`
//! reads the stored definitions from a view of the store; everything else depends only on its
//! arguments.
//!
//! Start with `registry.rs` (resource descriptors) and `object.rs` (the stored form of an object),
//! then `managed.rs` for server-side apply.
//!
//! Unit tests are next to the code. `apiserver` tests the modules together, over a real store and
//! with unmodified clients. `e2e/fuzz` feeds random bodies, patches and selectors.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod registry;

pub mod object;

pub mod derived;

pub mod served;

pub mod metadata;

pub mod partial;

pub mod keys;

pub mod status;

pub mod order;

pub mod user;

pub mod params;

pub mod selector;

pub mod body;

pub mod byte_fields;

pub mod protobuf;

pub mod webhook;

pub mod conversion;

pub mod strategic;

pub mod managed;

mod rules;

pub mod task_subresources;

pub mod discovery;

pub mod openapi;
