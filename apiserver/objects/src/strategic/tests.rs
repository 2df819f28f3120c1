//! Table tests: the original object, the patch, and the expected result.

use serde_json::json;

use super::*;

fn merged(kind: &str, object: &Value, patch: &Value) -> Result<Value, String> {
    let mut object = object.clone();
    let done = merge(
        if kind == "Role" {
            "rbac.authorization.k8s.io/v1"
        } else {
            "v1"
        },
        kind,
        &mut object,
        patch,
    );
    done.map(|_doubts| object)
        .map_err(|failure| format!("{} {}", failure.code(), failure.message()))
}

#[test]
fn maps_and_their_directives() {
    let object = json!({"data": {"a": "1", "b": "2"}, "x": [1, 2]});
    for (patch, expected) in [
        (
            json!({"data": {"a": null, "c": "3"}}),
            json!({"data": {"b": "2", "c": "3"}, "x": [1, 2]}),
        ),
        (
            json!({"data": {"$patch": "replace", "c": "3"}}),
            json!({"data": {"c": "3"}, "x": [1, 2]}),
        ),
        (json!({"data": {"$patch": "delete"}}), json!({"x": [1, 2]})),
        (
            json!({"data": {"$patch": "merge", "c": "3"}}),
            json!({"data": {"a": "1", "b": "2", "c": "3"}, "x": [1, 2]}),
        ),
        (
            json!({"data": {"$retainKeys": ["b", "c"], "c": "3"}}),
            json!({"data": {"b": "2", "c": "3"}, "x": [1, 2]}),
        ),
        (json!({"$patch": "replace", "y": 1}), json!({"y": 1})),
        (
            json!({"x": [3]}),
            json!({"data": {"a": "1", "b": "2"}, "x": [3]}),
        ),
        (
            json!({"x": null, "new": {"in": {"k": null, "v": 1}}}),
            json!({"data": {"a": "1", "b": "2"}, "new": {"in": {"v": 1}}}),
        ),
    ] {
        assert_eq!(
            merged("ConfigMap", &object, &patch).unwrap(),
            expected,
            "{patch}"
        );
    }
}

#[test]
fn primitive_lists_merge_as_sets() {
    let object = json!({"metadata": {"finalizers": ["a", "b"]}});
    for (patch, expected) in [
        (json!({"finalizers": ["c", "a"]}), json!(["c", "a", "b"])),
        (
            json!({"$deleteFromPrimitiveList/finalizers": ["a"], "finalizers": ["c"]}),
            json!(["c", "b"]),
        ),
        (
            json!({"$setElementOrder/finalizers": ["c", "b", "a"], "finalizers": ["c"]}),
            json!(["c", "b", "a"]),
        ),
        (
            json!({"$setElementOrder/finalizers": ["b", "a"]}),
            json!(["b", "a"]),
        ),
    ] {
        let patch = json!({ "metadata": patch });
        let found = merged("ConfigMap", &object, &patch).unwrap();
        assert_eq!(found["metadata"]["finalizers"], expected, "{patch}");
    }
}

#[test]
fn entries_are_found_by_key() {
    let object = json!({"status": {"conditions": [
        {"type": "A", "status": "True", "reason": "r"}, {"type": "B"}, {"type": "S"},
    ]}});
    for (patch, expected) in [
        (
            json!({"conditions": [{"type": "A", "status": "False"}, {"type": "B", "$patch": "delete"},
                               {"type": "C"}]}),
            json!([{"type": "A", "status": "False", "reason": "r"}, {"type": "C"}, {"type": "S"}]),
        ),
        (
            json!({"conditions": [{"$patch": "replace"}, {"type": "C"}]}),
            json!([{"type": "C"}]),
        ),
        (
            json!({"conditions": [{"type": "A", "$patch": "merge", "reason": null}]}),
            json!([{"type": "A", "status": "True"}, {"type": "B"}, {"type": "S"}]),
        ),
        (
            json!({"conditions": [{"type": "N"}],
                "$setElementOrder/conditions": [{"type": "N"}, {"type": "B"}, {"type": "A"}]}),
            json!([{"type": "N"}, {"type": "B"}, {"type": "S"},
                {"type": "A", "status": "True", "reason": "r"}]),
        ),
    ] {
        let patch = json!({ "status": patch });
        let found = merged("Namespace", &object, &patch).unwrap();
        assert_eq!(found["status"]["conditions"], expected, "{patch}");
    }
    let accounts = json!({"secrets": [{"name": "a"}], "imagePullSecrets": [{"name": "x"}]});
    let patch = json!({"secrets": [{"name": "b"}], "imagePullSecrets": [{"name": "y"}]});
    let expected =
        json!({"secrets": [{"name": "b"}, {"name": "a"}], "imagePullSecrets": [{"name": "y"}]});
    assert_eq!(
        merged("ServiceAccount", &accounts, &patch).unwrap(),
        expected
    );
    let rules = json!({"rules": [{"verbs": ["get"]}]});
    let patch = json!({"rules": [{"verbs": ["list"]}]});
    assert_eq!(
        merged("Role", &rules, &patch).unwrap(),
        patch,
        "replaced, as Go's types say"
    );
}

#[test]
fn a_pod_spec_has_the_same_rules_in_every_kind() {
    let spec = json!({
        "containers": [
            {"name": "a", "image": "a:1", "env": [{"name": "X", "value": "1"}], "args": ["old"]},
            {"name": "b", "image": "b:1"},
        ],
        "ephemeralContainers": [{"name": "e", "env": [{"name": "X"}]}],
        "volumes": [{"name": "v", "emptyDir": {}}, {"name": "w", "emptyDir": {}}],
        "tolerations": [{"key": "old"}],
    });
    let patch = json!({
        "$setElementOrder/containers": [{"name": "b"}, {"name": "a"}],
        "containers": [{"name": "a", "image": "a:2", "env": [{"name": "Y"}], "args": ["new"]}],
        "ephemeralContainers": [{"name": "e", "env": [{"name": "Y"}]}],
        "volumes": [{"name": "v", "$retainKeys": ["name", "secret"], "secret": {"secretName": "s"}}],
        "tolerations": [{"key": "new"}],
    });
    let expected = json!({
        "containers": [
            {"name": "b", "image": "b:1"},
            {"name": "a", "image": "a:2", "env": [{"name": "Y"}, {"name": "X", "value": "1"}],
             "args": ["new"]},
        ],
        "ephemeralContainers": [{"name": "e", "env": [{"name": "Y"}, {"name": "X"}]}],
        "volumes": [{"name": "v", "secret": {"secretName": "s"}}, {"name": "w", "emptyDir": {}}],
        "tolerations": [{"key": "new"}],
    });
    let pod = |spec: &Value| json!({"spec": spec});
    assert_eq!(merged("Pod", &pod(&spec), &pod(&patch)), Ok(pod(&expected)));
    let template = |spec: &Value| json!({"template": {"spec": spec}});
    let found = merged("PodTemplate", &template(&spec), &template(&patch));
    assert_eq!(found, Ok(template(&expected)));
}

#[test]
fn the_selector_of_a_budget_is_replaced() {
    let mut budget = json!({"spec": {"selector": {"matchLabels": {"a": "1"}}}});
    let patch = json!({"spec": {"selector": {"matchLabels": {"b": "2"}}}});
    merge("policy/v1", "PodDisruptionBudget", &mut budget, &patch).unwrap();
    assert_eq!(budget, patch);
}

#[test]
fn contradictions_are_refused() {
    for (kind, patch, expected) in [
        (
            "ConfigMap",
            json!({"$patch": "whatever"}),
            "400 unknown patch type found: whatever",
        ),
        (
            "ConfigMap",
            json!({"$patch": 1}),
            "400 unknown patch type found: 1",
        ),
        (
            "ConfigMap",
            json!({"$foo": 1}),
            "400 unknown directive \"$foo\"",
        ),
        (
            "ConfigMap",
            json!({"$retainKeys": ["a"], "b": 1}),
            "400 the fields of the patch",
        ),
        (
            "ConfigMap",
            json!({"$retainKeys": "a"}),
            "400 $retainKeys must be a list of strings",
        ),
        (
            "ConfigMap",
            json!({"$deleteFromPrimitiveList/x": "a"}),
            "400 $deleteFromPrimitiveList/x",
        ),
        (
            "ServiceAccount",
            json!({"secrets": ["a"]}),
            "400 secrets must be a list of objects",
        ),
        (
            "ServiceAccount",
            json!({"secrets": [{"x": 1}]}),
            "400 map: {\"x\":1} does not contain declared merge key: name",
        ),
        (
            "ServiceAccount",
            json!({"secrets": [], "$setElementOrder/secrets": 1}),
            "400 $setElementOrder",
        ),
        (
            "ConfigMap",
            json!([]),
            "400 a merge patch must be an object",
        ),
    ] {
        let refused = merged(kind, &json!({"secrets": [{"name": "a"}]}), &patch).unwrap_err();
        assert!(refused.starts_with(expected), "{patch}: {refused}");
    }
}

/// Builds a Service from `53/TCP/a 80/TCP/b`: the number, protocol and name of each port.
fn service(ports: &str) -> Value {
    let port = |text: &str| {
        let words: Vec<&str> = text.split('/').collect();
        json!({"port": words[0].parse::<u16>().unwrap(), "protocol": words[1], "name": words[2]})
    };
    json!({"spec": {"ports": ports.split_whitespace().map(port).collect::<Vec<_>>()}})
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table, one row for each patch")]
fn ports_with_the_same_number_are_distinguished() {
    const THREE: &str = "53/TCP/a 53/UDP/b 80/TCP/c";
    let order = |numbers: &[u16]| -> Value {
        numbers
            .iter()
            .map(|number| json!({ "port": number }))
            .collect()
    };
    // `kubectl edit` and `kubectl apply` send `$setElementOrder`, but handwritten patches do not.
    for (before, ordered, ports, after, is_doubtful) in [
        // Another port is changed.
        (
            THREE,
            order(&[53, 53, 80]),
            json!([{"port": 80, "name": "w"}]),
            "53/TCP/a 53/UDP/b 80/TCP/w",
            false,
        ),
        // One of the two is changed, and the patch is ambiguous.
        (
            THREE,
            order(&[53, 53, 80]),
            json!([{"port": 53, "name": "w"}]),
            "53/TCP/w 53/UDP/b 80/TCP/c",
            true,
        ),
        // kubectl omits unchanged fields, so this cannot refer to the first port.
        (
            THREE,
            order(&[53, 53, 80]),
            json!([{"port": 53, "name": "a", "protocol": "SCTP"}]),
            "53/TCP/a 53/SCTP/a 80/TCP/c",
            false,
        ),
        // Both are changed, in reverse order.
        (
            THREE,
            order(&[53, 53, 80]),
            json!([{"port": 53, "name": "y"}, {"port": 53, "name": "x"}]),
            "53/TCP/x 53/UDP/y 80/TCP/c",
            false,
        ),
        // A second one is added.
        (
            "53/TCP/a",
            order(&[53, 53]),
            json!([{"port": 53, "name": "b", "protocol": "UDP"}, {"port": 53, "name": "a", "protocol": "TCP"}]),
            "53/TCP/a 53/UDP/b",
            false,
        ),
        // The first is removed.
        (
            THREE,
            order(&[53, 80]),
            json!([{"port": 53, "$patch": "delete"}]),
            "53/UDP/b 80/TCP/c",
            false,
        ),
        // The second is removed, by `kubectl edit` and by `kubectl apply`.
        (
            THREE,
            order(&[53, 80]),
            json!([{"port": 53, "name": "a", "protocol": "TCP"}, {"port": 53, "$patch": "delete"}]),
            "53/TCP/a 80/TCP/c",
            false,
        ),
        (
            THREE,
            order(&[53, 80]),
            json!([{"port": 53, "name": "a", "protocol": "TCP", "$patch": "delete"}]),
            "53/TCP/a 80/TCP/c",
            false,
        ),
        // All ports with this number are removed.
        (
            THREE,
            order(&[80]),
            json!([{"port": 53, "$patch": "delete"}, {"port": 53, "$patch": "delete"}]),
            "80/TCP/c",
            false,
        ),
        // The only one is removed, and the patch names its protocol too.
        (
            "53/UDP/b 80/TCP/c",
            order(&[80]),
            json!([{"port": 53, "protocol": "UDP", "$patch": "delete"}]),
            "80/TCP/c",
            false,
        ),
        // A number is replaced by another.
        (
            "80/TCP/c",
            order(&[90]),
            json!([{"port": 90}, {"port": 80, "$patch": "delete"}]),
            "90//",
            false,
        ),
        // The order changes.
        (
            THREE,
            order(&[53, 80, 53]),
            json!([]),
            "53/TCP/a 80/TCP/c 53/UDP/b",
            false,
        ),
        // Handwritten patches.
        (
            THREE,
            Value::Null,
            json!([{"port": 53, "name": "w", "protocol": "UDP"}]),
            "53/TCP/a 53/UDP/w 80/TCP/c",
            false,
        ),
        (
            THREE,
            Value::Null,
            json!([{"port": 53, "name": "w"}]),
            "53/TCP/w 53/UDP/b 80/TCP/c",
            true,
        ),
        (
            THREE,
            Value::Null,
            json!([{"port": 53, "protocol": "UDP", "$patch": "delete"}]),
            "53/TCP/a 80/TCP/c",
            false,
        ),
        (
            THREE,
            Value::Null,
            json!([{"port": 53, "$patch": "delete"}]),
            "80/TCP/c",
            false,
        ),
        (
            "80/TCP/c",
            Value::Null,
            json!([{"port": 53, "name": "a", "protocol": "TCP"}, {"port": 53, "name": "b", "protocol": "UDP"}]),
            "53/TCP/a 53/UDP/b 80/TCP/c",
            false,
        ),
        (
            "53/TCP/a",
            Value::Null,
            json!([{"port": 53, "name": "b", "protocol": "UDP"}, {"port": 53, "name": "a", "protocol": "TCP"}]),
            "53/TCP/a 53/UDP/b",
            false,
        ),
        // The merge key is the number, so this changes the protocol.
        (
            "53/TCP/a",
            Value::Null,
            json!([{"port": 53, "protocol": "UDP"}]),
            "53/UDP/a",
            false,
        ),
    ] {
        let mut patch = json!({"spec": {"ports": ports}});
        if ordered.is_array() {
            patch["spec"]["$setElementOrder/ports"] = ordered;
        }
        let mut found = service(before);
        let doubts = merge("v1", "Service", &mut found, &patch).unwrap();
        let word = |port: &Value, field: &str| port[field].as_str().unwrap_or_default().to_owned();
        let ports = found["spec"]["ports"].as_array().unwrap().iter();
        let ports: Vec<String> = ports
            .map(|port| {
                format!(
                    "{}/{}/{}",
                    port["port"],
                    word(port, "protocol"),
                    word(port, "name")
                )
            })
            .collect();
        assert_eq!(ports.join(" "), after, "{before}: {patch}");
        assert_eq!(!doubts.is_empty(), is_doubtful, "{doubts:?}: {patch}");
    }
}
