//! Tests of metadata validation and its error messages.

use super::*;

#[test]
fn decoding() {
    let mut object = json!({"metadata": {
        "name": "x", "creationTimestamp": null, "labels": {"a": "b", "c": null}, "foo": 1,
    }});
    let mut unknown = Vec::new();
    decode(&mut object, &mut unknown).unwrap();
    assert_eq!(
        object,
        json!({"metadata": {"name": "x", "labels": {"a": "b"}}})
    );
    assert_eq!(unknown, ["metadata.foo"]);
    for bad in [
        json!({"metadata": []}),
        json!({"metadata": {"name": 1}}),
        json!({"metadata": {"labels": {"a": 1}}}),
        json!({"metadata": {"finalizers": "x"}}),
    ] {
        assert_eq!(
            decode(&mut bad.clone(), &mut Vec::new())
                .unwrap_err()
                .code(),
            400,
            "{bad}"
        );
    }
}

fn errors(metadata: &Value, old: Option<&Value>) -> Vec<String> {
    let whole = |metadata: &Value| json!({"metadata": metadata});
    let old = old.map(whole);
    let causes = problems(&whole(metadata), old.as_ref(), names::dns_subdomain);
    causes.iter().map(StatusCause::to_line).collect()
}

/// Asserts that a new object with this metadata has errors that start with these texts.
fn check(metadata: &Value, expected: &[&str]) {
    let found = errors(metadata, None);
    let pairs = found.iter().zip(expected);
    let fits = found.len() == expected.len() && pairs.into_iter().all(|(a, b)| a.starts_with(b));
    assert!(fits, "{found:#?} should begin with {expected:#?}");
}

#[test]
fn names_labels_and_annotations_are_validated() {
    check(&json!({"name": "x"}), &[]);
    check(
        &json!({"name": "X"}),
        &["metadata.name: Invalid value: \"X\""],
    );
    check(&json!({"name": "x-1", "generateName": "x-"}), &[]);
    check(
        &json!({"name": "x_1", "generateName": "x_"}),
        &[
            "metadata.generateName: Invalid value: \"x_\"",
            "metadata.name: ",
        ],
    );
    check(
        &json!({"name": "x", "labels": {"a": "b c", "/": "", "X.io/a": ""}}),
        &[
            "metadata.labels: Invalid value: \"/\"",
            "metadata.labels: Invalid value: \"X.io/a\": prefix part",
            "metadata.labels: Invalid value: \"b c\"",
        ],
    );
    check(
        &json!({"name": "x", "annotations": {"Example.COM/A_b": "b c\n"}}),
        &[],
    );
    check(
        &json!({"name": "x", "annotations": {"a": "", "a b": "", "x_y/a": ""}}),
        &[
            "metadata.annotations: Invalid value: \"a b\": name part",
            "metadata.annotations: Invalid value: \"x_y/a\": prefix part",
        ],
    );
}

#[test]
fn annotations_that_are_too_long() {
    const TEXT: &str = "metadata.annotations: Too long: may not be more than 262144 bytes: ";
    let long = |n: usize| "x".repeat(n);
    check(
        &json!({"name": "x", "annotations": {"a": long(200_000), "b": long(70_000)}}),
        &[&format!("{TEXT}a takes 200001 of them")],
    );
    let applied = json!({"name": "x", "annotations": {LAST_APPLIED: long(300_000)}});
    check(&applied, &[&format!("{TEXT}{LAST_APPLIED} takes ")]);
    assert!(errors(&applied, None)[0].contains("--server-side"));
}

#[test]
fn owners_and_finalizers() {
    let owner =
        json!({"apiVersion": "v1", "kind": "A", "name": "n", "uid": "u", "controller": true});
    let with = |key: &str, value: &str| {
        let mut owner = owner.clone();
        owner[key] = value.into();
        json!({"name": "x", "ownerReferences": [owner]})
    };
    const OWNER_PATH: &str = "metadata.ownerReferences[0]";
    for (metadata, expected) in [
        (
            with("uid", ""),
            ".uid: Invalid value: \"\": must not be empty",
        ),
        (
            with("apiVersion", "a/b/c"),
            ".apiVersion: Invalid value: \"a/b/c\": must be",
        ),
        (with("kind", "Event"), ": Invalid value: {"),
    ] {
        check(&metadata, &[&format!("{OWNER_PATH}{expected}")]);
    }
    const TWO: &str = "metadata.ownerReferences: Invalid value: Only one reference can have \
        Controller set to true. Found \"true\" in references for A/n and A/n";
    check(
        &json!({"name": "x", "ownerReferences": [owner, owner]}),
        &[TWO],
    );
    check(
        &json!({"name": "x", "finalizers": ["a/b/c", "orphan", "foregroundDeletion"]}),
        &[
            "metadata.finalizers[0]: Invalid value: \"a/b/c\"",
            "metadata.finalizers: Invalid value: [",
        ],
    );
}

#[test]
fn an_update_does_not_check_the_base_of_a_generated_name() {
    let old = json!({"name": "x", "generateName": "X_"});
    assert_eq!(errors(&old, Some(&old)), [""; 0]);
}
