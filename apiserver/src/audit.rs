//! Audit logging without I/O: which requests are recorded and at which level (`policy.rs`), and the
//! format of a record (`event.rs`). Both follow Kubernetes' `audit.k8s.io/v1`, so its policies and
//! tools work here.

pub mod event;

pub mod policy;

pub use event::{AuditData, Event};
pub use policy::{AuditLevel, AuditPolicy};
