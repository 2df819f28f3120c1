//! Typed Mesos messages. Field names follow `mesos.proto`, with `type_` for `type`.
//!
//! A struct declares the fields that Stoa uses, and keeps all others for the way back to JSON.
//! Reading never fails: users can edit stored messages, and a field of the wrong type counts as
//! unset without hiding the others. An unset field is `None` or empty.

mod field;

mod container;
mod framework;
mod operator;
mod scheduler;
mod task;

pub use self::container::*;
pub use self::field::{MesosId, without_nulls};
pub use self::framework::*;
pub use self::operator::*;
pub use self::scheduler::*;
pub use self::task::*;

#[cfg(test)]
mod tests;
