//! What is kept of the first Pod of a template, so that the others can be copies (`verbs/pod_copy.rs`).

use std::sync::{Arc, OnceLock};

use serde_json::Value;
use stoa_manifests::kinds::{Network, PodSettings, TaskStatus};
use stoa_store::KvItem;

use super::DraftObject;

/// The first of consecutive Pods in a transaction, as it was admitted.
#[derive(Debug)]
pub struct AdmittedPodTemplate {
    pub(crate) namespace: Option<String>,
    /// The body of its request.
    pub(crate) input: Value,
    /// It has the name of the latest copy.
    pub(crate) pod: DraftObject,
    pub(crate) encoded: KvItem,
    /// Whether a Pod with another index is a copy too.
    pub(crate) may_change_index: bool,
    pub(crate) pair: SharedPodPair,
}

/// Set when the plan completes the first Pod of a template with its Task.
pub(crate) type SharedPodPair = Arc<OnceLock<CompletedPodPair>>;

/// A new Pod and its Task.
#[derive(Debug)]
pub(crate) struct CompletedPodPair {
    pub(crate) pod: KvItem,
    pub(crate) task: KvItem,
    pub(crate) network: Option<Network>,
    pub(crate) settings: Option<Box<PodSettings>>,
    pub(crate) status: TaskStatus,
}

/// A staged Pod's link to its template.
#[derive(Debug)]
pub(crate) struct PodCopy {
    pub(crate) pair: SharedPodPair,
    /// The fields in which this Pod differs from the others.
    pub(crate) identity: Value,
}
