//! Decodes the part of a task spec that a Pod has too, and applies the shared rules to it. The
//! files beside this one add the rules that only a Task has.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{network, process, storage, users};
use crate::codec;
use crate::kinds::TaskSpec;
use crate::schema::{FieldError, FieldErrorReason};
use crate::validate::causes::FieldCauses;
use crate::validate::container::{self, ContainerList, EnclosingSpec};
use crate::validate::{SemanticValidator, SpecKind, ValueAtPath, placement};

/// Fields that the typed rules do not read. They are not decoded, so that an error in one of them,
/// such as a malformed duration, hides no other.
const UNTYPED_FIELDS: [&str; 17] = [
    "after",
    "constraints",
    "env",
    "expectedDuration",
    "killPolicy",
    "limits",
    "maxRunTime",
    "mesos",
    "pilot",
    "pod",
    "resources",
    "restartPolicy",
    "retry",
    "submission",
    "ttlAfterFinished",
    "unreachable",
    "uris",
];

/// Fields in which an empty string does not mean the same as none.
const VERBATIM_FIELDS: [&str; 7] = [
    "executor",
    "hostname",
    "matchLabels",
    "persistent",
    "sandbox",
    "sizeLimit",
    "user",
];

impl SemanticValidator {
    pub(super) fn typed_rules(&mut self, spec: &ValueAtPath<'_>) {
        let fields = spec.value.as_object().into_iter().flatten();
        let typed = without_empty_fields(
            &mut fields.filter(|(name, _)| !UNTYPED_FIELDS.contains(&name.as_str())),
        );
        let task: TaskSpec = match codec::from_value(&typed) {
            Ok(task) => task,
            Err(error) => {
                let text = format!("Invalid value: {error}");
                let error = FieldError::new(&spec.path, FieldErrorReason::TypeInvalid, text);
                return self.undecodable.push(error);
            }
        };
        self.errors.extend(validate(spec, &task));
        self.forbid_nul(&ValueAtPath {
            path: spec.path.clone(),
            value: &typed,
        });
    }

    /// No argument, variable or path can contain a NUL character.
    fn forbid_nul(&mut self, at: &ValueAtPath<'_>) {
        if !has_nul(at.value) {
            return;
        }
        if at.value.is_string() {
            // The value of a variable is often a password.
            let hidden = at.path.ends_with(".value").then(|| "<hidden>".into());
            let shown = hidden.as_ref().unwrap_or(at.value);
            let error = FieldError::invalid(&at.path, shown, "must not contain a NUL character");
            self.errors.push(error);
        }
        for inner in at.items().chain(at.fields().map(|(_, field)| field)) {
            self.forbid_nul(&inner);
        }
    }
}

fn validate(spec: &ValueAtPath<'_>, task: &TaskSpec) -> Vec<FieldError> {
    let path = spec.path.as_str();
    let kind = SpecKind::Task;
    let mut shared = FieldCauses::default();
    let mut own = FieldCauses::default();
    let top_level = process::top_level_container(task);
    let mut all = vec![(ContainerList::Main, path.to_owned(), &top_level)];
    all.extend(ContainerList::Main.items(path, &task.containers));
    all.extend(ContainerList::Init.items(path, &task.init_containers));
    let security = task.security_context.as_ref();
    let enclosing = EnclosingSpec {
        kind,
        volumes: storage::volumes(&mut shared, path, task),
        block_volumes: (task.volumes.iter().filter(|volume| volume.is_block()))
            .map(|volume| volume.name.as_str())
            .collect(),
        host_network: network::is_on_host(task),
        privileged: security.is_some_and(|it| it.privileged == Some(true)),
        // This matters only to `resizePolicy`, which a Task cannot have.
        never_restarts: false,
        // Each kill can set its own grace period, which cuts a `sleep` hook short.
        grace_s: i64::MAX,
    };
    // Beside `containers`, the top level has only ports, and does not take the name `main`.
    let (only_ports, named) = all.split_at(usize::from(!task.containers.is_empty()));
    container::validate(&mut shared, only_ports, &enclosing);
    container::validate(&mut shared, named, &enclosing);
    placement::tolerations(&mut shared, path, Some(&task.tolerations), kind);
    placement::spread(
        &mut shared,
        path,
        Some(&task.topology_spread_constraints),
        kind,
    );
    placement::affinity(&mut shared, path, task.affinity.as_deref(), kind);

    let processes = &all[usize::from(!process::is_single(task))..];
    process::validate(&mut own, spec, task, processes);
    network::validate(&mut own, path, task, &all);
    users::validate(&mut own, path, task, processes);
    storage::mount_paths(&mut own, processes);
    one_error_per_field(shared.into(), own.into())
}

/// Adds the errors of a Task's own rules for the fields that the shared rules accept.
fn one_error_per_field(mut shared: Vec<FieldError>, mut own: Vec<FieldError>) -> Vec<FieldError> {
    let rejected: BTreeSet<&str> = shared.iter().map(|error| error.path.as_str()).collect();
    own.retain(|error| !rejected.contains(error.path.as_str()));
    shared.extend(own);
    shared
}

/// Copies fields without the nulls, empty strings and empty lists, which a Pod is stored without.
fn without_empty_fields(fields: &mut dyn Iterator<Item = (&String, &Value)>) -> Value {
    let copy = |(name, value): (&String, &Value)| {
        let copied = match value {
            Value::Null => return None,
            _ if VERBATIM_FIELDS.contains(&name.as_str()) => value.clone(),
            Value::String(text) if text.is_empty() => return None,
            Value::Array(items) if items.is_empty() => return None,
            Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Array(_)
            | Value::Object(_) => without_empty(value),
        };
        Some((name.clone(), copied))
    };
    Value::Object(fields.filter_map(copy).collect())
}

/// Like [`without_empty_fields`], for any value.
pub(in crate::validate) fn without_empty(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_empty).collect(),
        Value::Object(fields) => without_empty_fields(&mut fields.iter()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

fn has_nul(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\0'),
        Value::Array(items) => items.iter().any(has_nul),
        Value::Object(fields) => fields.values().any(has_nul),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
