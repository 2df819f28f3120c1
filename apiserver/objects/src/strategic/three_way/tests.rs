//! Tests of the three-way merge. `e2e/tests/compat/kubectl/apply.rs` compares it with kubectl's.

use serde_json::json;
use stoa_manifests::decode::parse_value;

use super::*;

/// Each row is the last-applied, the live, the wanted and the resulting spec.
fn assert_merges(api_version: &str, kind: &str, table: &str) {
    for row in table.trim().lines() {
        let specs = row
            .split('|')
            .map(|it| parse_value(format!("{{{it}}}").as_bytes()).unwrap());
        let [last, live, wanted, expected] = specs.collect::<Vec<_>>().try_into().unwrap();
        let mut object = with_last_applied(&json!({"spec": last}));
        object["spec"] = live;
        let manifest = json!({"spec": wanted});
        apply(api_version, kind, &mut object, &manifest);
        assert_eq!(object["spec"], expected, "{row}");
        let first = object.clone();
        apply(api_version, kind, &mut object, &manifest);
        assert_eq!(object, first, "applied again: {row}");
    }
}

#[test]
fn fields_are_set_removed_or_left_to_others() {
    let table = "
        a: 1       | a: 1, agent: x | a: 2    | a: 2, agent: x
        a: 1       | a: 9           | a: 1    | a: 1
        a: 1, b: 1 | a: 1, b: 1     | a: 1    | a: 1
        a: {x: 1}  | a: {x: 1}      |         |
                   | a: 1           | a: null |
        a: [1, 2]  | a: [1, 2, 3]   | a: [2]  | a: [2]";
    assert_merges("stoa.dev/v1", "Task", table);
}

#[test]
fn lists_of_built_in_kinds_are_merged_by_key() {
    let table = "
        containers: [{name: a}] | containers: [{name: side}, {name: a, tty: true}] | containers: [{name: a}] | containers: [{name: side}, {name: a, tty: true}]
        containers: [{name: a}, {name: b}] | containers: [{name: a}, {name: side}, {name: b}] | containers: [{name: c}, {name: a}] | containers: [{name: c}, {name: a}, {name: side}]
        volumes: [{name: v}] | volumes: [{name: v, emptyDir: {}}] | volumes: [{name: v, secret: {}}] | volumes: [{name: v, secret: {}}]
        | containers: [{name: a}] | containers: [{image: i}, 7] | containers: [{name: a}, {image: i}, 7]";
    assert_merges("v1", "Pod", table);
}

#[test]
fn ports_with_one_number_are_distinguished_by_protocol() {
    let table = "
        ports: [{port: 53}, {port: 53, protocol: UDP}] | ports: [{port: 53, protocol: TCP, nodePort: 1}, {port: 53, protocol: UDP, nodePort: 2}] | ports: [{port: 53, protocol: UDP}] | ports: [{port: 53, protocol: UDP, nodePort: 2}]
        ports: [{port: 53}] | ports: [{port: 53, protocol: TCP}] | ports: [{port: 53, protocol: UDP}, {port: 53}] | ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]";
    assert_merges("v1", "Service", table);
}

#[test]
fn another_strategy_removes_the_defaults_of_a_rolling_update() {
    for (kind, field, type_) in [
        ("Deployment", "strategy", "Recreate"),
        ("StatefulSet", "updateStrategy", "OnDelete"),
    ] {
        let wanted = format!("{field}: {{type: {type_}}}");
        let row = format!(
            "| {field}: {{type: RollingUpdate, rollingUpdate: {{}}}} | {wanted} | {wanted}"
        );
        assert_merges("apps/v1", kind, &row);
    }
}

#[test]
fn the_annotation_is_added_and_an_equal_one_is_kept() {
    let manifest = json!({"data": {"a": "<"}});
    let mut object = manifest.clone();
    apply("v1", "ConfigMap", &mut object, &manifest);
    assert_eq!(object, with_last_applied(&manifest));
    let escaped = r#"{"data": {"a": "\u003c"}}"#;
    object["metadata"]["annotations"][LAST_APPLIED] = escaped.into();
    apply("v1", "ConfigMap", &mut object, &manifest);
    assert_eq!(annotation(&object), Some(escaped));
}

#[test]
fn the_annotations_of_others_count_toward_the_limit() {
    let large = json!({"data": {"a": "x".repeat(200 << 10)}});
    let other = json!({"metadata": {"annotations": {"b": "x".repeat(60 << 10)}}});
    for (mut object, fits) in [(with_last_applied(&large), true), (other, false)] {
        apply("v1", "ConfigMap", &mut object, &large);
        assert_eq!(annotations_fit(&object), fits);
    }
}

#[test]
fn patch_contains_only_changed_fields() {
    for (live, wanted, patch) in [
        (json!({"a": 1}), json!({"a": 1}), json!({})),
        (
            json!({"a": {"b": 1, "c": [1]}}),
            json!({"a": {"b": 2, "c": [1]}}),
            json!({"a": {"b": 2}}),
        ),
        (
            json!({"a": {"b": 1}, "x": 1}),
            json!({"a": {}, "y": {"z": 1}}),
            json!({"a": {"b": null}, "x": null, "y": {"z": 1}}),
        ),
    ] {
        assert_eq!(Value::from(merge_patch(&live, &wanted)), patch);
    }
}
