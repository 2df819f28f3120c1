//! Audit logging without I/O: which requests are recorded and at which level (`policy.rs`), and the
//! format of a record (`event.rs`). Both follow Kubernetes' `audit.k8s.io/v1`, so its policies and
//! tools work here.

pub(crate) mod event;

pub(crate) mod policy;

pub(crate) use event::AuditData;
pub use event::Event;
pub(crate) use policy::AuditLevel;
pub use policy::AuditPolicy;

mod json;
