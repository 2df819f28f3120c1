//! Explains why a task is pending (`stoa why`) and writes the explanation to the task's status. It
//! uses the same checks as placement. No scheduling decision depends on this module.
//!
//! Tasks with identical requests are pending for the same reason, so each class of tasks has one
//! explanation (`class_explanations.rs`). An explanation combines the obstacles for the whole class
//! (`reasons.rs`) with the obstacles on each agent (`agent_scan.rs`), and adds how the
//! class fares in sharing (`notes.rs`). `explainer.rs` decides which
//! tasks are examined, and when. The first waiters also get a start of their own (`expected_starts.rs`).

mod agent_scan;
mod class_explanations;
mod context;
mod expected_starts;
mod explainer;
mod external;
mod gangs;
mod notes;
mod obstacle_text;
mod offered;
mod quota;
mod reasons;
mod reservations;
mod revocable;

mod summary;
mod volumes;
mod withheld;

pub(crate) use expected_starts::ExpectedStarts;
pub(crate) use explainer::Explainer;
pub(crate) use obstacle_text::describe_obstacle;
pub(crate) use offered::offered_condition;
pub(crate) use withheld::update_withheld_condition;

#[cfg(test)]
mod tests;
