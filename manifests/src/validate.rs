//! Semantic validation of Stoa's objects, for rules that a schema cannot express.
//!
//! The server's admission and `stoa apply` call the same function. It works on JSON, so it also
//! handles objects that violate their schema, and it returns all errors. The rules of containers,
//! volumes and placement are typed, and the server applies them to Pods too.

pub mod base64;

mod warnings;

mod agent_group;

mod demand;

mod dependencies;

mod pool;

mod reservation;

mod resource_lists;

mod revocation;

mod task;

mod topology_keys;

pub mod causes;

pub mod container;

mod env;

mod probes;

pub mod security;

pub mod volumes;

pub mod placement;

pub mod uris;

use std::collections::BTreeSet;

use crate::codec;
use jiff::Timestamp;
use serde_json::Value;

use crate::dependency::WorkKind;
use crate::duration::Span;
use crate::resources::Milli;
use crate::schema::{self, FieldError, PATH_NAME_CHARS_MAX};
use crate::storage::VOLUME_NAMESPACE;

pub use dependencies::job_dependency_errors;
pub use topology_keys::attribute_topology_keys;
pub use warnings::warnings;

/// The kind whose containers, volumes or placement rules are validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecKind {
    /// A Pod, or another Kubernetes object. It gets the errors that Kubernetes gives.
    Pod,
    /// A Task, or a member of a TaskGroup.
    Task,
}

impl SpecKind {
    /// Kubernetes leaves the index out of some paths. A Task's errors have it, because `stoa apply`
    /// finds the line by it.
    const fn item_path<'a>(self, list: &'a str, item: &'a str) -> &'a str {
        match self {
            Self::Pod => list,
            Self::Task => item,
        }
    }

    /// A Task refers to the attributes and taints of an Agent, which need not be valid labels.
    fn node_rule(self, label_rule: causes::NameRule) -> causes::NameRule {
        match self {
            Self::Pod => label_rule,
            Self::Task => |_| None,
        }
    }
}

/// Returns all schema errors followed by all semantic errors. If a field has both, only the
/// semantic error is kept.
#[must_use]
pub fn validate_with_schema(schema: &Value, kind: &str, object: &Value) -> Vec<FieldError> {
    let SemanticValidator {
        errors: semantic,
        undecodable,
    } = run(kind, object);
    let semantic_paths: BTreeSet<&str> = semantic.iter().map(|error| error.path.as_str()).collect();
    let mut errors = schema::validate(schema, object);
    if errors.is_empty() {
        errors = undecodable;
    }
    errors.retain(|error| !semantic_paths.contains(error.path.as_str()));
    errors.extend(semantic);
    errors
}

/// Returns the semantic errors of an object, or none if its kind is not one of Stoa's.
#[must_use]
pub fn validate(kind: &str, object: &Value) -> Vec<FieldError> {
    run(kind, object).errors
}

fn run(kind: &str, object: &Value) -> SemanticValidator {
    let mut check = SemanticValidator::default();
    let root = ValueAtPath {
        path: String::new(),
        value: object,
    };
    let spec = root.field("spec");
    match kind {
        "ResourcePool" => check.pool(&root, &spec),
        "Framework" => check.framework(&spec),
        "Task" => {
            check.task(&spec);
            check.after(&spec, WorkKind::Task);
        }
        "TaskGroup" => check.group(&root, &spec),
        "Reservation" => check.reservation(&spec),
        "Volume" => check.volume_object(&root, &spec),
        "Revocation" => check.revocation(&spec),
        "AgentGroup" => check.agent_group(&root, &spec),
        "Offer" => {
            check.resources(&spec.field("resources"));
        }
        "Agent" => {
            // A merge patch of the status can leave a resource under two names. Refusing it would
            // keep the agent out of the cluster, so Stoa's name prevails instead.
            check.amounts(&root.field("status").field("capacity"));
            check.amounts(&root.field("status").field("allocatable"));
            check.amounts(&root.field("status").field("revocable"));
            check.agent(&spec);
        }
        _ => {}
    }
    check
}

/// A value and its path. Missing fields are null.
struct ValueAtPath<'a> {
    path: String,
    value: &'a Value,
}

impl<'a> ValueAtPath<'a> {
    fn field(&self, name: &str) -> Self {
        let path = if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name:.PATH_NAME_CHARS_MAX$}", self.path)
        };
        Self {
            path,
            value: self.value.get(name).unwrap_or(&Value::Null),
        }
    }

    fn text(&self) -> Option<&'a str> {
        self.value.as_str()
    }

    fn items(&self) -> impl Iterator<Item = Self> {
        let items = self.value.as_array().map_or(&[][..], Vec::as_slice);
        items.iter().enumerate().map(|(index, value)| Self {
            path: format!("{}[{index}]", self.path),
            value,
        })
    }

    fn fields(&self) -> impl Iterator<Item = (&'a str, Self)> {
        let fields = self.value.as_object().into_iter().flatten();
        fields.map(|(name, _)| (name.as_str(), self.field(name)))
    }
}

#[derive(Default)]
struct SemanticValidator {
    errors: Vec<FieldError>,
    /// The specs that the typed rules could not read. The schema usually has a more precise error.
    undecodable: Vec<FieldError>,
}

impl SemanticValidator {
    fn invalid(&mut self, at: &ValueAtPath<'_>, reason: &str) {
        FieldError::invalid(at.path.clone(), at.value, reason).add_to(&mut self.errors);
    }

    fn framework(&mut self, spec: &ValueAtPath<'_>) {
        self.pool_name(&spec.field("pool"));
        let failover = spec.field("failoverTimeout");
        self.duration(&failover);
        self.duration(&spec.field("taskTtlAfterFinished"));
        let teardown = spec.field("failoverTeardown");
        if *teardown.value == true && failover.value.is_null() {
            self.invalid(&teardown, "requires spec.failoverTimeout");
        }
        let timeout = spec.field("offerTimeout");
        if self.duration(&timeout) == Some(Span::default()) {
            self.invalid(&timeout, "must be a positive duration, e.g. \"30s\"");
        }
        self.tolerations(spec);
        self.demand(spec);
    }

    fn group(&mut self, root: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        let group = root
            .field("metadata")
            .field("name")
            .text()
            .unwrap_or_default()
            .len();
        let framework = spec.field("framework");
        for field in ["required", "preferred"] {
            self.label_key(&spec.field("topology").field(field));
        }
        self.after(spec, WorkKind::TaskGroup);
        let mut names = BTreeSet::new();
        for member in spec.field("tasks").items() {
            let name = member.field("name");
            if let Some(text) = name.text().filter(|text| !text.is_empty()) {
                self.label(&name);
                if !names.insert(text) {
                    self.errors
                        .push(FieldError::duplicate(name.path.clone(), name.value));
                }
                if group + 1 + text.len() > 253 {
                    self.invalid(
                        &name,
                        "the task's name, GROUP-NAME, is longer than 253 characters",
                    );
                }
            }
            let member_framework = member.field("spec").field("framework");
            if member_framework.text().is_some_and(|member_framework| {
                !member_framework.is_empty() && Some(member_framework) != framework.text()
            }) {
                let group_framework = framework.text().unwrap_or_default();
                self.invalid(
                    &member_framework,
                    &format!(
                        "must be unset or equal to the group's framework, {group_framework:?}"
                    ),
                );
            }
            let after = member.field("spec").field("after");
            if !after.value.is_null() {
                let reason = "the tasks of a group start together; set spec.after of the group";
                self.errors.push(FieldError::forbidden(after.path, reason));
            }
            let pilot = member.field("spec").field("pilot");
            if !pilot.value.is_null() {
                let reason = "only the server sets it; submit an array instead";
                self.errors.push(FieldError::forbidden(pilot.path, reason));
            }
            self.task(&member.field("spec"));
        }
        self.colocated_reservation_affinity(spec);
    }

    /// Checks that a period ends after its start, which is the field `start_name`.
    fn period(&mut self, start: &ValueAtPath<'_>, end: &ValueAtPath<'_>, start_name: &str) {
        let time = |at: &ValueAtPath<'_>| at.text()?.parse::<Timestamp>().ok();
        let both = time(start).zip(time(end));
        if both.is_some_and(|(start, end)| end <= start) {
            self.invalid(end, &format!("must be later than {start_name}"));
        }
    }

    /// Validates the spec of a Volume object.
    fn volume_object(&mut self, root: &ValueAtPath<'_>, spec: &ValueAtPath<'_>) {
        // Its parameters can name any Secret, and any storage that the plugin reaches.
        let csi = spec.field("csi");
        let namespace = root.field("metadata").field("namespace");
        if !csi.value.is_null() && namespace.text() != Some(VOLUME_NAMESPACE) {
            let reason = "is only for the namespace kube-system; create a PersistentVolumeClaim";
            self.errors.push(FieldError::forbidden(csi.path, reason));
        }
        self.pool_name(&spec.field("pool"));
        let size = spec.field("size");
        match size.text().map(str::parse::<Milli>) {
            Some(Ok(amount)) if amount.floor() < 1 << 20 => {
                self.invalid(&size, "must be at least 1Mi; write a unit, as in 10Gi");
            }
            Some(Err(error)) => self.invalid(&size, &error.to_string()),
            Some(Ok(_)) | None => {}
        }
    }

    fn agent(&mut self, spec: &ValueAtPath<'_>) {
        self.duration(&spec.field("drain").field("deadline"));
        self.taints(&spec.field("taints"));
        for window in spec.field("maintenance").items() {
            self.period(&window.field("from"), &window.field("until"), "from");
        }
        for reserved in spec.field("reserved").items() {
            self.pool_name(&reserved.field("pool"));
            let resources = reserved.field("resources");
            self.resources(&resources);
            self.forbid_ports(&resources, "ports cannot be reserved");
        }
    }

    /// Validates a pool name, which is a dotted sequence of DNS labels: `eng.batch`.
    fn pool_name(&mut self, name: &ValueAtPath<'_>) {
        let Some(text) = name.text().filter(|text| !text.is_empty()) else {
            return;
        };
        if crate::names::dns_subdomain(text).is_some() {
            self.invalid(
                name,
                "a pool name must consist of lower case letters, digits and '-', with dots \
                 between the levels, e.g. \"eng.batch\"",
            );
        }
    }

    fn label(&mut self, name: &ValueAtPath<'_>) {
        if name
            .text()
            .is_some_and(|text| crate::names::dns_label(text).is_some())
        {
            let reason = "a name must consist of at most 63 lower case letters, digits and '-', e.g. \
                 \"worker-1\"";
            self.invalid(name, reason);
        }
    }

    fn label_key(&mut self, key: &ValueAtPath<'_>) {
        if let Some(reason) = key.text().and_then(crate::names::label_key) {
            self.invalid(key, &reason);
        }
    }

    fn time_limit(&mut self, at: &ValueAtPath<'_>) -> Option<Span> {
        let limit = self.duration(at);
        if limit == Some(Span::default()) {
            self.invalid(at, "must be a positive duration, e.g. \"1h\"");
        }
        limit
    }

    fn duration(&mut self, at: &ValueAtPath<'_>) -> Option<Span> {
        if at.value.is_null() {
            return None;
        }
        match codec::from_value(at.value) {
            Ok(span) => Some(span),
            Err(error) => {
                self.invalid(at, &error.to_string());
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
