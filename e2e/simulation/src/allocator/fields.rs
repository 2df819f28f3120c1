//! `CommandFields`: the `name=value` words of a scenario line. A field that the command does not
//! read is an error.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::kinds::framework::RELEASE_ANNOTATION;
use stoa_manifests::resources::ResourceList;

use super::problem::ScenarioProblem;

/// Resources that a line may name.
const RESOURCES: [&str; 7] = [
    "cpus",
    "mem",
    "disk",
    "gpus",
    "nvidia.com/gpu",
    "network",
    "ports",
];

#[derive(Debug)]
pub(super) struct CommandFields<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    accepted: Vec<&'static str>,
}

impl<'a> CommandFields<'a> {
    /// A word without `=` is a flag.
    pub(super) fn new(words: impl Iterator<Item = &'a str>) -> Self {
        let field = |word: &'a str| word.split_once('=').unwrap_or((word, ""));
        Self {
            unread: words.map(field).collect(),
            accepted: Vec::new(),
        }
    }

    pub(super) fn text(&mut self, name: &'static str) -> Option<&'a str> {
        self.accepted.push(name);
        self.unread.remove(name)
    }

    pub(super) fn required(&mut self, name: &'static str) -> Result<&'a str, ScenarioProblem> {
        self.text(name)
            .ok_or_else(|| ScenarioProblem::Missing(format!("`{name}=`")))
    }

    pub(super) fn flag(&mut self, name: &'static str) -> bool {
        self.text(name).is_some()
    }

    pub(super) fn number<T: FromStr>(
        &mut self,
        name: &'static str,
        default: T,
    ) -> Result<T, ScenarioProblem> {
        self.text(name).map_or(Ok(default), parse_number)
    }

    /// Parses `at=1 released=Failed` into the Lease of a framework's scheduler.
    pub(super) fn scheduler_lease(
        &mut self,
        framework: &ObjectKey,
    ) -> Result<Value, ScenarioProblem> {
        let name = format!("scheduler-{}", framework.name);
        let released = self.text("released");
        let at: u64 = self.number("at", 0)?;
        let annotated_at = txn::format_micro_time(self.number("annotated", at)?);
        let reason = released.filter(|reason| !reason.is_empty());
        let annotation =
            reason.map(|reason| (RELEASE_ANNOTATION, format!("{reason} {annotated_at}")));
        let annotations = BTreeMap::from_iter(annotation);
        Ok(json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": { "namespace": &*framework.namespace, "name": name, "annotations": annotations },
            "spec": {
                "holderIdentity": if released.is_some() { "" } else { "scheduler" },
                "leaseDurationSeconds": 15,
                "renewTime": txn::format_micro_time(at),
            },
        }))
    }

    /// Parses a list such as `limits=cpus:4,mem:8Gi`.
    pub(super) fn amounts(&mut self, name: &'static str) -> Result<Value, ScenarioProblem> {
        let text = self.text(name).unwrap_or_default();
        let parts = text.split(',').filter(|part| !part.is_empty());
        let pair = |part: &'a str| {
            part.split_once(':')
                .ok_or_else(|| invalid_value(part, "a resource and its amount, as in `cpus:4`"))
        };
        validate_amounts(parts.map(pair).collect::<Result<_, _>>()?)
    }

    /// Parses resource fields such as `cpus=4 mem=8Gi`.
    pub(super) fn resources(&mut self) -> Result<Value, ScenarioProblem> {
        let named = RESOURCES.map(|name| (name, self.text(name)));
        let named = named.into_iter();
        validate_amounts(named.filter_map(|(n, amount)| Some((n, amount?))).collect())
    }

    /// Removes and returns all fields that have not been read yet.
    pub(super) fn take_remaining(&mut self) -> BTreeMap<&'a str, &'a str> {
        std::mem::take(&mut self.unread)
    }

    /// Fails if any field was not read.
    pub(super) fn finish(self) -> Result<(), ScenarioProblem> {
        let Some((field, _)) = self.unread.first_key_value() else {
            return Ok(());
        };
        let known = if self.accepted.is_empty() {
            "none".to_owned()
        } else {
            self.accepted.join(", ")
        };
        Err(ScenarioProblem::UnknownField {
            field: (*field).to_owned(),
            known,
        })
    }
}

pub(super) fn parse_number<T: FromStr>(text: &str) -> Result<T, ScenarioProblem> {
    let number = text.parse().ok();
    number.ok_or_else(|| invalid_value(text, "a number that fits here"))
}

pub(super) fn invalid_value(value: &str, wanted: &str) -> ScenarioProblem {
    ScenarioProblem::InvalidValue {
        value: value.to_owned(),
        wanted: wanted.to_owned(),
    }
}

/// Validates the amounts and returns them in manifest form.
fn validate_amounts(amounts: Vec<(&str, &str)>) -> Result<Value, ScenarioProblem> {
    let list: ResourceList = amounts.into_iter().collect();
    match list.exact() {
        Ok(_) => Ok(json!(list)),
        Err(mut problems) => Err(ScenarioProblem::InvalidResource(problems.swap_remove(0))),
    }
}
