//! What Stoa does with each field that a framework sends: it is honoured, passed on, or rejected.
//!
//! `fields/table.txt` has the rows. The tests fail if a field of the protocol has none.

use std::sync::LazyLock;

use serde_json::Value;
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoFieldType, ProtoMessageLayout};

use crate::wire;

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldRow {
    message: &'static str,
    /// A field, or in a rejection also a path of fields.
    path: &'static str,
    /// The only value that the row is about, if any.
    value: Option<&'static str>,
    /// The reason, if the field is rejected.
    rejection: Option<&'static str>,
}

/// Returns the path of the first rejected field that a message sets, and the reason. `message_name`
/// is its type without `mesos.v1.`, such as `Offer.Operation`.
///
/// The tasks and executors of LAUNCH and LAUNCH_GROUP are skipped, because each of them gets its
/// own TASK_ERROR from [`crate::launch`].
#[must_use]
pub fn rejection(message_name: &str, value: &Value) -> Option<String> {
    find(wire::table().layout_by_name(message_name), value)
}

fn find(layout: &ProtoMessageLayout, value: &Value) -> Option<String> {
    static REJECTIONS: LazyLock<Vec<(&ProtoMessageLayout, FieldRow)>> = LazyLock::new(|| {
        let rejected = rows().filter(|row| row.rejection.is_some());
        rejected
            .map(|row| (wire::table().layout_by_name(row.message), row))
            .collect()
    });
    let mut own = REJECTIONS
        .iter()
        .filter(|(of, _)| std::ptr::eq(*of, layout));
    let nested = || {
        let fields = layout.fields.iter();
        let mut fields = fields.filter(|field| !matches!(field.name, "launch" | "launch_group"));
        fields.find_map(|field| find_below(field, value.get(field.name)?))
    };
    own.find_map(|(_, row)| row.check(value)).or_else(nested)
}

fn find_below(field: &ProtoField, value: &Value) -> Option<String> {
    let ProtoFieldType::Message(index) = field.type_ else {
        return None;
    };
    let name = field.name;
    let layout = wire::table().layout(index);
    match field.cardinality {
        ProtoCardinality::Singular => Some(format!("{name}.{}", find(layout, value)?)),
        ProtoCardinality::Repeated => {
            let mut items = value.as_array()?.iter().enumerate();
            items.find_map(|(n, item)| Some(format!("{name}[{n}].{}", find(layout, item)?)))
        }
        ProtoCardinality::Map => {
            let mut items = value.as_object()?.iter();
            items.find_map(|(key, item)| Some(format!("{name}[{key}].{}", find(layout, item)?)))
        }
    }
}

impl FieldRow {
    /// Returns the error for a message that sets this rejected field. An empty string or list counts
    /// as unset, because some clients always send all fields.
    fn check(&self, message: &Value) -> Option<String> {
        let mut names = self.path.split('.');
        let found = names.try_fold(message, |at, name| at.get(name))?;
        let is_empty =
            found.is_null() || found == "" || found.as_array().is_some_and(Vec::is_empty);
        let is_set = self.value.map_or(!is_empty, |value| found == value);
        if !is_set {
            return None;
        }
        let reason = self.rejection?;
        Some(format!("{}: {reason}", self.path))
    }
}

fn rows() -> impl Iterator<Item = FieldRow> {
    let lines = include_str!("fields/table.txt").lines();
    lines
        .filter(|line| !line.starts_with('#'))
        .flat_map(|line| {
            let (words, rejection) = match line.split_once(": ") {
                Some((words, reason)) => (words, Some(reason)),
                None => (line, None),
            };
            let mut words = words.split(' ');
            let message = words.next().unwrap_or_default();
            words.skip(1).map(move |word| FieldRow {
                message,
                path: word.split('=').next().unwrap_or(word),
                value: word.split('=').nth(1),
                rejection,
            })
        })
}

#[cfg(test)]
mod tests;
