//! Tests the order, filters and rows of views.

use std::sync::Arc;

use stoa_manifests::jsonpath::JsonPathExpr;
use stoa_objects::keys;
use stoa_objects::registry::{Column, ColumnSource, builtin};

use super::index::ViewIndex;
use super::*;
use crate::object_index::ObjectIndex;

/// A kind with one column, `Value`.
fn resource(type_: &str) -> Arc<ResourceDescriptor> {
    Arc::new(ResourceDescriptor {
        columns: vec![Column {
            name: "Value".into(),
            type_: type_.into(),
            source: ColumnSource::First(vec![JsonPathExpr::parse(".value").unwrap()]),
            ..Column::default()
        }],
        ..ResourceDescriptor::default()
    })
}

fn built_in(plural: &str) -> Arc<ResourceDescriptor> {
    let mut all = builtin::descriptors().iter();
    Arc::clone(all.find(|one| one.plural == plural).unwrap())
}

/// Stores an object as `namespace/name`.
fn item(path: &str, mut object: Value) -> KvItem {
    let (namespace, name) = path.split_once('/').unwrap();
    object["metadata"]["name"] = name.into();
    KvItem {
        key: keys::object("", "xs", Some(namespace), name),
        value: object::encode(&object),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
    }
}

fn request(query: &str, resource: &ResourceDescriptor) -> Result<ViewRequest, StatusError> {
    ViewRequest::parse(&Params::parse(query).unwrap(), resource)
}

/// The names on the page, after the items were written in this order.
fn names(resource: &Arc<ResourceDescriptor>, query: &str, items: &[KvItem]) -> String {
    let wanted = request(query, resource).unwrap();
    let mut index = ViewIndex::new(Arc::clone(resource), wanted.query);
    items
        .iter()
        .for_each(|item| index.set(&item.key, Some(item)));
    let page = index.page(wanted.window).into_iter();
    let names: Vec<&str> = page.map(|key| keys::parse(key).unwrap().name).collect();
    names.join(" ")
}

#[test]
fn cells_sort_by_their_meaning() {
    for (type_, ascending) in [
        ("integer", json!([null, -20, -3, 0, 9, 10])),
        ("number", json!([-0.5, -0.25, 0.25, 1e30])),
        ("boolean", json!([null, false, true])),
        (
            "string",
            json!(["", "500m", "2", "900Mi", "1Gi", "1/2", "1/10", "a"]),
        ),
        (
            "string",
            json!(["<none>", "a", "B", "web-9", "web-10", "web-010x", "é"]),
        ),
        (
            "date",
            json!([
                "2027-01-01T00:00:00.5Z",
                "2027-01-01T01:00:00+01:00",
                "2026-01-01T00:00:00Z"
            ]),
        ),
    ] {
        // The names descend, so that a tie would show.
        let cells = ascending.as_array().unwrap().iter().zip((0..10).rev());
        let items = cells
            .clone()
            .map(|(cell, n)| item(&format!("a/{n}"), json!({"value": cell})));
        let items: Vec<KvItem> = items.collect();
        let expected: Vec<String> = cells.map(|(_, n)| n.to_string()).collect();
        let found = names(&resource(type_), "sortBy=value", &items);
        assert_eq!(found, expected.join(" "), "{ascending}");
    }
}

#[test]
fn durations_are_not_read_as_quantities() {
    let job = |name, end| {
        let status = json!({"startTime": "2027-01-01T00:00:00Z", "completionTime": end});
        item(
            name,
            json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {}, "status": status}),
        )
    };
    let jobs = [
        job("a/long", "2027-01-01T05:00:00Z"),
        job("a/medium", "2027-01-01T00:15:00Z"),
        job("a/short", "2027-01-01T00:00:30Z"),
    ];
    assert_eq!(
        names(&built_in("jobs"), "sortBy=Duration", &jobs),
        "short medium long"
    );
}

#[test]
fn queries_filter_sort_and_page() {
    let owned = json!({"ownerReferences": [{"uid": "u1"}], "labels": {"app": "web"}});
    let items = [
        item("a/t10", json!({"value": "Stale"})),
        item("a/t10", json!({"value": "Running", "metadata": owned})),
        item(
            "a/t9",
            json!({"value": "Größe \"x\"", "metadata": {"uid": "u1"}}),
        ),
        item("team/t1", json!({"value": 42, "hidden": "running"})),
    ];
    for (query, expected) in [
        ("", "t9 t10 t1"),
        ("order=desc", "t1 t10 t9"),
        ("sortBy=Name", "t1 t9 t10"),
        ("sortBy=Value", "t1 t9 t10"),
        ("sortBy=Name&offset=1&limit=1", "t9"),
        ("sortBy=Name&order=desc&offset=2", "t1"),
        ("offset=18446744073709551615", ""),
        ("search=RUNN", "t10"),
        ("search=stale", ""),
        ("search=GR%C3%96", "t9"),
        ("search=%22x", "t9"),
        ("search=42", "t1"),
        ("search=TEAM", "t1"),
        ("search=t1", "t10 t1"),
        ("owner=u1", "t10"),
        ("labelSelector=app!%3Dweb", "t9 t1"),
    ] {
        assert_eq!(
            names(&resource("string"), query, &items),
            expected,
            "{query}"
        );
    }
}

#[test]
fn the_default_order_decodes_nothing() {
    let undecodable = KvItem {
        value: Bytes::new(),
        ..item("a/x", json!({}))
    };
    assert_eq!(names(&resource("string"), "", &[undecodable]), "x");
}

#[test]
fn bad_parameters_are_rejected() {
    for (query, expected) in [
        ("sortBy=Size", "choose one of Name, Value, Namespace"),
        ("order=up", "order: \"up\" is not asc or desc"),
        ("offset=-1", "offset: \"-1\" is not a number"),
        ("limit=501", "at most 500 rows"),
        ("continue=x", "takes only"),
        ("includeObject=Object", "takes only"),
        ("sort=Name", "takes only"),
    ] {
        let failure = request(query, &resource("string")).unwrap_err();
        assert_eq!(failure.code(), 400);
        assert!(failure.message().contains(expected), "{failure:?}");
    }
}

#[test]
fn rows_are_small_and_have_no_secret_data() {
    let stored = item(
        "a/x",
        json!({
            "value": "é".repeat(2_000), "data": {"password": "aHVudGVyMg=="},
            "metadata": {
                "managedFields": [{"manager": "m"}], "creationTimestamp": "2027-01-01T00:00:00Z",
                "annotations": {"applied": "aHVudGVyMg==", "long": "x".repeat(257)},
            },
        }),
    );
    let plain = row(&resource("string"), &stored, Timestamp::UNIX_EPOCH);
    assert_eq!(plain["cells"][1], "é".repeat(1_024) + "…");
    let metadata = &plain["object"]["metadata"];
    assert_eq!(metadata["annotations"], json!({"applied": "aHVudGVyMg=="}));
    assert_eq!(metadata.get("managedFields"), None);
    let secret = row(&built_in("secrets"), &stored, Timestamp::UNIX_EPOCH);
    assert_eq!(
        secret["cells"],
        json!(["x", null, 1, "2027-01-01T00:00:00Z"])
    );
    assert!(!secret.to_string().contains("aHVudGVyMg"), "{secret}");
}
