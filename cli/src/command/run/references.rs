//! Escapes `$$` and `$(NAME)` in a command and its environment, so that they arrive as typed.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, escape_references};

/// Escapes the references of a task, if they would be expanded.
pub(super) fn escape_if_expanded(task: &mut Value) {
    if codec::from_value::<Task>(task).is_ok_and(|typed| typed.spec.expands_references()) {
        escape_all(task);
    }
}

/// Escapes the references of a task in which they are expanded.
pub(super) fn escape_all(task: &mut Value) {
    // An interactive task has its environment in its only container.
    for path in ["command", "args", "env", "containers/0/env"] {
        task.pointer_mut(&format!("/spec/{path}"))
            .into_iter()
            .for_each(escape);
    }
}

fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = escape_references(text),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
