//! The output of `stoa diff`: a unified diff, with the values of Secrets masked.

use std::time::Duration;

use serde_json::Value;
use similar::TextDiff;
use stoa_objects::metadata::LAST_APPLIED;

/// The search for the shortest diff is quadratic at worst. After this time the diff is still correct,
/// but may be longer than necessary.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a unified diff, or `None` if the texts are equal.
pub(crate) fn unified(old: &str, new: &str, label: &str) -> Option<String> {
    if old == new {
        return None;
    }
    let diff = TextDiff::configure()
        .timeout(SEARCH_TIMEOUT)
        .diff_lines(old, new);
    let mut unified = diff.unified_diff();
    unified.header(&format!("live/{label}"), &format!("merged/{label}"));
    Some(unified.to_string())
}

/// Masks the values in two versions of a Secret, but still shows which of them differ. The last-applied
/// annotation has a copy of the values.
pub(crate) fn mask_secret(old: &mut Value, new: &mut Value) {
    for (path, only) in [
        ("/data", None),
        ("/stringData", None),
        ("/metadata/annotations", Some(LAST_APPLIED)),
    ] {
        let [was, is] = [&*old, &*new].map(|it| it.pointer(path).cloned().unwrap_or_default());
        for (object, other, word) in [(&mut *old, &is, "before"), (&mut *new, &was, "after")] {
            let entries = object.pointer_mut(path).and_then(Value::as_object_mut);
            let entries = entries.into_iter().flatten();
            for (key, value) in entries.filter(|(key, _)| only.is_none_or(|only| only == *key)) {
                let same = other[key.as_str()] == *value;
                *value = if same {
                    "***".into()
                } else {
                    format!("*** ({word})").into()
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_is_in_unified_format() {
        assert_eq!(unified("a\nb\n", "a\nb\n", "x"), None);
        for (old, new, expected) in [
            ("", "a\n", "@@ -0,0 +1 @@\n+a\n"),
            ("a\n", "", "@@ -1 +0,0 @@\n-a\n"),
            (
                "a\nb\nc\n",
                "a\nx\nc\n",
                "@@ -1,3 +1,3 @@\n a\n-b\n+x\n c\n",
            ),
            (
                "1\n2\n3\n4\n5\n6\n7\n8\n9\n",
                "1\n2\n3\n4\n5\n6\n7\n8\nx\n9\n",
                "@@ -6,4 +6,5 @@\n 6\n 7\n 8\n+x\n 9\n",
            ),
            (
                "a\n1\n2\n3\n4\n5\n6\n7\nb\n",
                "A\n1\n2\n3\n4\n5\n6\n7\nB\n",
                "@@ -1,4 +1,4 @@\n-a\n+A\n 1\n 2\n 3\n@@ -6,4 +6,4 @@\n 5\n 6\n 7\n-b\n+B\n",
            ),
        ] {
            let shown = unified(old, new, "x").unwrap();
            let body = shown.strip_prefix("--- live/x\n+++ merged/x\n").unwrap();
            assert_eq!(body, expected, "{old:?} {new:?}");
        }
    }

    #[test]
    fn a_long_text_with_changes_at_both_ends_has_a_short_diff() {
        let middle: String = (0..10_000).map(|n| format!("{n}\n")).collect();
        let diff = unified(&format!("a\n{middle}b\n"), &format!("A\n{middle}B\n"), "x");
        assert_eq!(diff.unwrap().lines().count(), 14);
    }

    #[test]
    fn secret_values_are_masked() {
        use serde_json::json;
        let mut old = json!({"data": {"a": "c2VjcmV0", "b": "c2VjcmV0"}});
        let mut new = json!({"data": {"a": "c2VjcmV0", "b": "eA==", "c": "eQ=="}});
        mask_secret(&mut old, &mut new);
        assert_eq!(old["data"], json!({"a": "***", "b": "*** (before)"}));
        assert_eq!(
            new["data"],
            json!({"a": "***", "b": "*** (after)", "c": "*** (after)"})
        );
    }
}
