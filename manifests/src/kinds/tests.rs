//! Checks that every CRD is a structural schema and is documented.

use super::*;
use crate::schema::structural;
use serde_json::Value;

fn schemas() -> Vec<(String, Value)> {
    let pair = |definition: CustomResourceDefinition| {
        let schema = structural(&definition, VERSION).unwrap();
        (definition.spec.names.kind, schema)
    };
    definitions().into_iter().map(pair).collect()
}

fn walk(schema: &Value, path: &str, visit: &mut dyn FnMut(&Value, &str)) {
    visit(schema, path);
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        walk(inner, &format!("{path}.{name}"), visit);
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get(keyword).filter(|inner| inner.is_object()) {
            walk(inner, &format!("{path}[]"), visit);
        }
    }
}

#[test]
fn schemas_are_structural_and_described() {
    for (kind, schema) in schemas() {
        walk(&schema, &kind, &mut |node, path| {
            let open = [
                "x-kubernetes-int-or-string",
                "x-kubernetes-preserve-unknown-fields",
            ];
            assert!(
                node["type"].is_string() || open.iter().any(|k| node[k] == true),
                "{path} has no type"
            );
            for keyword in ["$ref", "oneOf", "anyOf", "allOf", "not", "const"] {
                assert!(node.get(keyword).is_none(), "{path} has {keyword}");
            }
            if !path.ends_with("[]") {
                assert!(node["description"].is_string(), "{path} has no description");
            }
            if let Some(default) = node.get("default") {
                assert!(
                    crate::schema::validate(node, default).is_empty(),
                    "{path}: {default}"
                );
            }
        });
    }
}

#[test]
fn defaults_are_in_the_schema() {
    let table = [
        ("Task", "restartPolicy", serde_json::json!("Never")),
        ("Task", "priority", serde_json::json!(0)),
        ("ResourcePool", "weight", serde_json::json!(1.0)),
        ("ResourcePool", "policy", serde_json::json!("Fifo")),
        ("Framework", "scheduler", serde_json::json!("Builtin")),
        ("TaskGroup", "placement", serde_json::json!("Spread")),
        ("Reservation", "count", serde_json::json!(1)),
        ("Reservation", "exclusive", serde_json::json!(false)),
    ];
    let schemas = schemas();
    for (kind, field, default) in table {
        let (_, schema) = schemas.iter().find(|(name, _)| name == kind).unwrap();
        assert_eq!(
            schema["properties"]["spec"]["properties"][field]["default"], default,
            "{kind} {field}"
        );
    }
}

#[test]
fn every_kind_has_its_names_status_and_columns() {
    let shortfalls: Vec<String> = definitions()
        .iter()
        .map(|definition| {
            let version = &definition.spec.versions[0];
            let without = [
                "Revocation",
                "PodNetwork",
                "PodBlock",
                "PeerSet",
                "RunHistory",
                "Throttle",
                "IngressParameters",
            ];
            let status = version
                .subresources
                .as_ref()
                .and_then(|all| all.status.as_ref());
            let kind = &definition.spec.names.kind;
            assert_eq!(
                status.is_some(),
                !without.contains(&kind.as_str()),
                "{kind}"
            );
            assert_eq!(
                version
                    .additional_printer_columns
                    .as_ref()
                    .unwrap()
                    .last()
                    .unwrap()
                    .name,
                "Age"
            );
            // One array can have a thousand chunks of rows, which would bury the other kinds.
            let mut categories = definition.spec.names.categories.iter().flatten();
            let is_listed = !["RunHistory", "Upload"].contains(&kind.as_str());
            assert_eq!(categories.any(|name| name == "stoa"), is_listed);
            let names = &definition.spec.names;
            format!(
                "{} {} {}",
                names.kind,
                names.short_names.as_ref().unwrap()[0],
                definition.spec.scope
            )
        })
        .collect();
    let expected = [
        "ResourcePool pool Cluster",
        "Framework fw Namespaced",
        "Task tk Namespaced",
        "TaskGroup tg Namespaced",
        "Reservation rsv Namespaced",
        "Volume vol Namespaced",
        "Offer of Namespaced",
        "Agent ag Cluster",
        "Revocation rvk Cluster",
    ];
    for line in expected {
        assert!(
            shortfalls.contains(&line.to_owned()),
            "{line} is not in {shortfalls:?}"
        );
    }
}

#[test]
fn kind_table_matches_the_crds() {
    let mut names = std::collections::BTreeSet::new();
    for row in KINDS {
        let own = (row.definition)().spec.names;
        assert_eq!(row.kind, own.kind);
        assert!(row.stage <= STAGE_LAST, "{}", row.kind);
        let all = own.short_names.into_iter().flatten();
        for name in all.chain([own.plural]).chain(own.singular) {
            assert!(
                names.insert(name.clone()),
                "{name} is the name of two kinds"
            );
        }
    }
}

#[test]
fn group_member_may_omit_its_framework() {
    let group = serde_json::json!({"metadata": {"name": "g"}, "spec": {"framework": "f", "tasks": [
        {"name": "a", "spec": {"command": ["true"]}}]}});
    let (_, schema) = schemas()
        .into_iter()
        .find(|(kind, _)| kind == "TaskGroup")
        .unwrap();
    assert_eq!(crate::schema::validate(&schema, &group), []);
    serde_json::from_value::<TaskGroupSpec>(group["spec"].clone()).unwrap();
    let (_, schema) = schemas()
        .into_iter()
        .find(|(kind, _)| kind == "Task")
        .unwrap();
    let errors =
        crate::schema::validate(&schema, &serde_json::json!({"spec": {"command": ["true"]}}));
    assert_eq!(errors[0].to_string(), "spec.framework: Required value");
}
