//! Names for some indexes of an array, such as `align_7`, and how those indexes have ended.

use k8s_openapi::api::batch::v1::JobStatus;

use super::WorkRef;
use crate::workload::IndexSet;

/// The indexes that a Job has recorded as ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedIndexes {
    /// Those that have succeeded.
    pub succeeded: IndexSet,
    /// Those that have failed permanently, or were cancelled.
    pub failed: IndexSet,
}

impl EndedIndexes {
    /// Reads them from a Job's status.
    #[must_use]
    pub fn of(status: Option<&JobStatus>) -> Self {
        let Some(status) = status else {
            return Self::default();
        };
        Self {
            succeeded: IndexSet::parse(status.completed_indexes.as_deref(), i32::MAX),
            failed: IndexSet::parse(status.failed_indexes.as_deref(), i32::MAX),
        }
    }

    /// Whether all these indexes have succeeded, once each has ended. If their Job `has_ended`, those
    /// without a result will get none, and count as failed.
    #[must_use]
    pub fn result(&self, indexes: &IndexSet, has_ended: bool) -> Option<bool> {
        let unsuccessful = indexes.without(&self.succeeded);
        if unsuccessful.is_empty() {
            return Some(true);
        }
        (has_ended || unsuccessful.without(&self.failed).is_empty()).then_some(false)
    }
}

/// Splits Slurm's notation for indexes of an array: `NAME_7`, `NAME_1,5-9` or `NAME_[1,5-9]`. No name
/// contains `_`. Returns `None` if something else follows it.
#[must_use]
pub fn split_indexes(text: &str) -> Option<(&str, Option<IndexSet>)> {
    let Some((name, list)) = text.split_once('_') else {
        return Some((text, None));
    };
    let list = match list.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        None => list,
    };
    let parse = |list| IndexSet::parse(Some(list), i32::MAX);
    if list.split(',').any(|range| parse(range).is_empty()) {
        return None;
    }
    Some((name, Some(parse(list))))
}

impl WorkRef {
    /// Returns `KIND/NAME` with these indexes. A list has brackets, so that it can be an entry of another.
    #[must_use]
    pub fn with_indexes(&self, indexes: Option<&IndexSet>) -> String {
        match indexes.map(IndexSet::to_string) {
            None => self.to_string(),
            Some(list) if list.contains(',') => format!("{self}_[{list}]"),
            Some(range) => format!("{self}_{range}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_have_a_result_once_each_has_ended() {
        let set = |text| IndexSet::parse(Some(text), i32::MAX);
        let ended = EndedIndexes {
            succeeded: set("1-3"),
            failed: set("4"),
        };
        for (indexes, while_open, after_end) in [
            ("1,3", Some(true), true),
            ("3-4", Some(false), false),
            ("4-5", None, false),
            ("3,5", None, false),
        ] {
            assert_eq!(ended.result(&set(indexes), false), while_open, "{indexes}");
            assert_eq!(ended.result(&set(indexes), true), Some(after_end));
        }
    }
}
