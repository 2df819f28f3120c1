//! Explains why a task is pending (`stoa why`), using the same checks that failed to place it, and
//! writes the result to its status. No scheduling decision depends on this module.
//!
//! Tasks with identical requests are pending for the same reason, so each class of tasks has one
//! explanation (`class_explanations.rs`). It combines obstacles for the whole class (`reasons.rs`)
//! with those on each agent (`agent_scan.rs`). `explainer.rs` decides which tasks are examined, and
//! when.

mod agent_scan;
mod class_explanations;
mod explainer;
mod obstacle_text;
mod offered;
mod reasons;
mod summary;

pub(crate) use explainer::Explainer;
pub(crate) use offered::offered_condition;

#[cfg(test)]
mod tests;
