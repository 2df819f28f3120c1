//! Admission control: LimitRange, ResourceQuota, CEL policies and webhooks. All of them depend only
//! on stored objects. `verbs/admit.rs` runs them in the same order as Kubernetes.

pub mod expression;

pub mod inputs;

pub(crate) mod evaluation;

pub(crate) mod guards;

pub(crate) mod limits;

pub(crate) mod matching;

pub(crate) mod audit_annotations;

pub(crate) mod policy;

pub(crate) mod mutation;

pub mod quota;

pub mod review;

mod response;

mod redact;

pub(crate) mod cel_authorizer;

pub mod webhook_calls;

pub mod snapshot;

pub(crate) mod type_checking;

pub(crate) mod variables;

pub(crate) mod versioned;

pub(crate) mod webhooks;

pub(crate) mod webhook_config;
