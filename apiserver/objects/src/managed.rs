//! Field ownership: `metadata.managedFields` and server-side apply. The verbs of `apiserver` use it
//! (`verbs/fields.rs`, `verbs/apply.rs`).
//!
//! The rules are those of sigs.k8s.io/structured-merge-diff and of apimachinery's
//! `util/managedfields/internal`. [`types::MergeType`] is a compiled schema. [`walk`] and
//! [`compare`] turn objects into a [`set::FieldSet`] of field paths. [`managers`] tracks the owners
//! of each path, and [`apply`] merges a configuration into an object.

pub mod literal;

pub mod element;

pub mod set;

pub mod fields;

pub mod lists;

pub mod types;

pub mod entries;

pub mod walk;

pub mod compare;

pub mod merge;

pub mod prune;

pub mod validate;

pub mod scope;

pub mod entry;

pub mod managers;

pub mod conflict;

pub mod apply;

pub mod last_applied;

pub mod field_manager;

#[cfg(test)]
mod model;
