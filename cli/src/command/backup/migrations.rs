//! Numbered steps that bring the index of a backup to the current form. A backup may be read-only, so
//! they change only the copy in memory.
//!
//! The index's `version` is the number of steps that it needs no more. Releases 0.4.0 and 0.5.0 wrote none.

use serde_json::{Map, Value, json};
use stoa_apiserver::backup::VersionRecord;

use super::directory::image_part;

const VERSION: &str = "version";

/// Only ever appended to.
const STEPS: [fn(&mut Map<String, Value>); 3] = [
    record_the_end,
    record_the_data_version,
    label_missing_images,
];

/// Runs the steps that an index lacks. The error completes "the index ...".
pub(super) fn migrate(index: &mut Value) -> Result<(), &'static str> {
    let index = index.as_object_mut().ok_or("cannot be decoded")?;
    let version = index.get(VERSION).and_then(Value::as_u64).unwrap_or(0);
    let version = usize::try_from(version).unwrap_or(usize::MAX);
    for step in STEPS.get(version..).ok_or("is from a newer release")? {
        step(index);
    }
    Ok(())
}

/// Marks an index that this release writes.
pub(super) fn set_current_version(index: &mut Value) {
    index[VERSION] = STEPS.len().into();
}

/// Release 0.4.0 wrote no `hasEnded`. It stopped at the first failure, so only a complete backup had ended.
fn record_the_end(index: &mut Map<String, Value>) {
    let is_complete = index.get("isComplete") == Some(&Value::Bool(true));
    index.entry("hasEnded").or_insert(Value::Bool(is_complete));
}

/// The objects of 0.4.0 and 0.5.0 have passed none of the servers' steps.
fn record_the_data_version(index: &mut Map<String, Value>) {
    index.insert("dataVersion".to_owned(), json!(VersionRecord::default()));
}

/// Release 0.5.0 wrote `image NAME`, which `--exclude` cannot name.
fn label_missing_images(index: &mut Map<String, Value>) {
    let Some(Value::Object(missing)) = index.get_mut("missing") else {
        return;
    };
    for (part, cause) in std::mem::take(missing) {
        let label = part.strip_prefix("image ").map(image_part);
        missing.insert(label.unwrap_or(part), cause);
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::codec;

    use super::super::directory::BackupIndex;
    use super::*;

    #[test]
    fn the_indexes_of_0_4_0_and_0_5_0_are_read() {
        for (is_complete, stored, expected) in [
            (true, None, true),
            (false, None, false),
            (false, Some(true), true),
        ] {
            let mut index = json!({
                "namespace": "shop", "startedAt": null, "isComplete": is_complete, "objects": [],
                "claims": {}, "images": [], "imageArchives": {}, "warnings": [],
                "missing": {"image a/b:1": ""},
            });
            if let Some(has_ended) = stored {
                index["hasEnded"] = Value::Bool(has_ended);
            }
            migrate(&mut index).unwrap();
            let index: BackupIndex = codec::from_value(&index).unwrap();
            assert_eq!(index.has_ended, expected);
            assert!(index.missing.contains_key("images/a/b:1"));
        }
    }

    #[test]
    fn a_current_index_is_unchanged_and_a_later_one_is_refused() {
        let mut current = json!({});
        set_current_version(&mut current);
        let mut migrated = current.clone();
        assert_eq!(migrate(&mut migrated), Ok(()));
        assert_eq!(migrated, current);

        let mut later = json!({"version": STEPS.len() + 1});
        assert_eq!(migrate(&mut later), Err("is from a newer release"));
    }
}
