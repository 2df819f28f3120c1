//! Checks the table against the protocol's definitions and against `docs/mesos/migrating.md`.

use std::collections::BTreeSet;
use std::fmt::Write;

use serde_json::json;

use super::*;

const ROOTS: [&str; 6] = [
    "FrameworkInfo",
    "TaskInfo",
    "ExecutorInfo",
    "ContainerInfo",
    "Resource",
    "Offer.Operation",
];

/// Returns the name and type of each field of a message. A scalar or an enum has none.
fn declared(message: &str) -> Vec<(&'static str, &'static str)> {
    let mut lines = include_str!("../wire/messages.txt").lines();
    let line = lines.find_map(|line| line.strip_prefix(message)?.strip_prefix(": "));
    let fields = line.into_iter().flat_map(|line| line.split(", "));
    let fields = fields.filter_map(|field| {
        let mut words = field.split(' ');
        let (name, type_) = (words.next()?, words.nth(1)?);
        Some((name, type_.trim_matches(['[', ']', '{', '}', '!', '|'])))
    });
    fields.collect()
}

#[test]
fn every_field_has_one_row() {
    let (mut pending, mut seen) = (ROOTS.to_vec(), BTreeSet::new());
    while let Some(message) = pending.pop() {
        if !seen.insert(message) {
            continue;
        }
        for (name, type_) in declared(message) {
            let own =
                rows().filter(|row| (row.message, row.path, row.value) == (message, name, None));
            let own: Vec<FieldRow> = own.collect();
            assert_eq!(own.len(), 1, "{message}.{name}: add a row to table.txt");
            pending.extend(own[0].rejection.is_none().then_some(type_));
        }
    }
    for row in rows() {
        let type_of = |message, name| Some(declared(message).iter().find(|f| f.0 == name)?.1);
        let found = row.path.split('.').try_fold(row.message, type_of);
        assert!(seen.contains(row.message) && found.is_some(), "{row:?}");
    }
}

#[test]
fn every_line_has_a_verdict() {
    let lines = include_str!("table.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let verdict = (line.split(' ').nth(1), line.contains(": "));
        let is_valid = matches!(
            verdict,
            (Some("honoured" | "passed"), false) | (Some("rejected"), true)
        );
        assert!(is_valid, "{line}");
    }
}

#[test]
fn every_rejected_row_rejects() {
    for row in rows().filter(|row| row.rejection.is_some()) {
        let leaf = row.value.map_or(json!({}), Value::from);
        let names = row.path.rsplit('.');
        let message = names.fold(leaf, |inner, name| json!({name: inner}));
        let expected = format!("{}: {}", row.path, row.rejection.unwrap());
        assert_eq!(rejection(row.message, &message), Some(expected));
    }
}

#[test]
fn a_rejection_names_the_whole_path() {
    let volume = json!({"container_path": "d", "host_path": "/h"});
    let disk = json!([{}, {"disk": {"volume": volume}}]);
    let found = rejection("Offer.Operation", &json!({"create": {"volumes": disk}}));
    let found = found.unwrap();
    assert!(
        found.starts_with("create.volumes[1].disk.volume.host_path: "),
        "{found}"
    );
    let launch = json!({"launch": {"task_infos": [{"resources": disk}]}});
    assert_eq!(rejection("Offer.Operation", &launch), None);
    let container = json!({"volumes": [volume], "docker": {"volume_driver": ""}});
    assert_eq!(rejection("ContainerInfo", &container), None);
}

#[test]
fn docs_page_lists_the_rejected_fields() {
    let mut table = "| rejected field | reason |\n|---|---|\n".to_owned();
    for row in rows() {
        let Some(reason) = row.rejection else {
            continue;
        };
        let value = row.value.map(|value| format!(" = {value}"));
        let (message, path, value) = (row.message, row.path, value.unwrap_or_default());
        writeln!(table, "| `{message}.{path}`{value} | {reason} |").unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/mesos/migrating.md");
    let page = std::fs::read_to_string(path).unwrap();
    let is_shown = page.contains(&format!("{table}\n"));
    assert!(is_shown, "docs/mesos/migrating.md lacks:\n{table}");
}
