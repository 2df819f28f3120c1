//! Admission control: LimitRange, ResourceQuota, CEL policies and webhooks. All of them depend only
//! on stored objects. `verbs/hooks.rs` runs them in the same order as Kubernetes.

pub mod expression;

pub mod inputs;

pub mod evaluation;

pub mod labels;

pub mod limits;

pub mod matching;

pub mod audit_annotations;

pub mod policy;

pub mod quota;

pub mod review;

pub mod cel_authorizer;

pub mod webhook_calls;

pub mod snapshot;

pub mod type_checking;

pub mod variables;

pub mod webhooks;
