//! Migration from client-side to server-side `kubectl apply`. The fields in the last-applied
//! annotation count as kubectl's, and the annotation is kept up to date
//! (`managedfields/internal/lastapplied*.go`).

use serde_json::Value;
use stoa_manifests::codec;

use super::apply::Applier;
use super::conflict::Conflict;
use super::set::FieldSet;
use crate::metadata::LAST_APPLIED;

/// The only manager to which this applies.
pub(crate) const KUBECTL: &str = "kubectl";

/// Size limit of all annotations, as in Kubernetes.
pub(crate) const BYTES_MAX: usize = 256 << 10;

/// Returns the text of the last-applied annotation.
pub(crate) fn annotation(object: &Value) -> Option<&str> {
    let annotations = object.get("metadata")?.get("annotations")?;
    annotations
        .get(LAST_APPLIED)?
        .as_str()
        .filter(|text| !text.is_empty())
}

impl Applier<'_> {
    /// Drops the conflicts on fields that kubectl set by client-side apply and that have not
    /// changed since.
    #[must_use]
    pub fn real_conflicts(&self, live: &Value, conflicts: Vec<Conflict>) -> Vec<Conflict> {
        match self.applied_before(live) {
            Some(own) if self.writer.manager == KUBECTL => conflicts
                .into_iter()
                .filter(|conflict| !conflict.path_set.difference(&own).is_empty())
                .collect(),
            Some(_) | None => conflicts,
        }
    }

    fn applied_before(&self, live: &Value) -> Option<FieldSet> {
        let last: Value = codec::from_str(annotation(live)?).ok()?;
        if last.get("apiVersion")?.as_str()? != self.writer.api_version {
            return None;
        }
        let changes = self.scope.changes(self.type_, Some(&last), live);
        let declared = self.scope.owned(self.type_, &last);
        Some(
            declared
                .difference(&changes.written())
                .difference(&changes.removed),
        )
    }

    /// Updates the annotation, if the object has one.
    pub fn update_last_applied(&self, object: &mut Value, config: &Value) {
        if self.writer.manager != KUBECTL || annotation(object).is_none() {
            return;
        }
        let text = last_applied(config);
        let annotations = object
            .pointer_mut("/metadata/annotations")
            .and_then(Value::as_object_mut);
        let Some(annotations) = annotations else {
            return;
        };
        let others: usize = annotations
            .iter()
            .filter(|(name, _)| *name != LAST_APPLIED)
            .map(|(name, value)| name.len() + value.as_str().map_or(0, str::len))
            .sum();
        if others + LAST_APPLIED.len() + text.len() > BYTES_MAX {
            annotations.remove(LAST_APPLIED);
        } else {
            annotations.insert(LAST_APPLIED.to_owned(), text.into());
        }
    }
}

/// The configuration without the annotation, encoded as Go does: with HTML characters escaped and a
/// final newline.
fn last_applied(config: &Value) -> String {
    let mut config = config.clone();
    if let Some(metadata) = config.get_mut("metadata").and_then(Value::as_object_mut) {
        let annotations = metadata
            .get_mut("annotations")
            .and_then(Value::as_object_mut);
        let is_empty = annotations.is_some_and(|annotations| {
            annotations.remove(LAST_APPLIED);
            annotations.is_empty()
        });
        if is_empty {
            metadata.remove("annotations");
        }
    }
    let mut text = config.to_string();
    for (plain, escaped) in [("<", "\\u003c"), (">", "\\u003e"), ("&", "\\u0026")] {
        text = text.replace(plain, escaped);
    }
    text + "\n"
}
