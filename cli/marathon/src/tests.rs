//! Runs the cases of `cases.txt`, and checks that no damaged input panics.

use serde_json::{Value, json};
use stoa_manifests::decode::{parse_value, parse_verbatim};
use stoa_manifests::jsonpath::JsonPathTemplate;

use super::*;
use crate::name::path_name;

/// Returns each input with its expectations.
fn cases() -> impl Iterator<Item = (Value, Vec<&'static str>)> {
    include_str!("cases.txt").split("\n\n").filter_map(|case| {
        let lines = case.lines().filter(|line| !line.starts_with('#'));
        let (expected, input): (Vec<_>, Vec<_>) =
            lines.partition(|line| line.starts_with(['=', '!', '?']));
        let input = parse_verbatim(input.join("\n").as_bytes()).unwrap();
        (!input.is_null()).then_some((input, expected))
    })
}

/// Returns the manifests by kind, with abbreviations for the first Pod and its first container.
fn by_kind(manifests: &[Value]) -> Value {
    let mut all = json!({"all": manifests});
    for manifest in manifests.iter().rev() {
        all[manifest["kind"].as_str().unwrap()] = manifest.clone();
    }
    let spec = &manifests[0]["spec"];
    all["pod"] = spec.pointer("/jobTemplate/spec").unwrap_or(spec)["template"].clone();
    all["main"] = all["pod"]["spec"]["containers"][0].clone();
    for variable in all["main"]["env"].as_array().cloned().unwrap_or_default() {
        let value = variable.get("value").unwrap_or(&variable["valueFrom"]);
        all["env"][variable["name"].as_str().unwrap()] = value.clone();
    }
    all
}

#[test]
fn each_case_gives_its_manifests_and_exactly_its_problems() {
    let mut differences = Vec::new();
    for (input, expected) in cases() {
        let converted = convert(&input).unwrap();
        let problems = converted.problems.iter();
        let problems = problems.map(|one| {
            format!(
                "{} {}: {}",
                if one.warning { '?' } else { '!' },
                one.path,
                one.message
            )
        });
        let mut problems: Vec<_> = problems.collect();
        for line in expected {
            let Some(rest) = line.strip_prefix("= ") else {
                match problems
                    .iter()
                    .position(|problem| problem.starts_with(line))
                {
                    Some(index) => drop(problems.remove(index)),
                    None => differences.push(format!("{input}\n  lacks {line}")),
                }
                continue;
            };
            let (path, value) = rest.split_once(' ').unwrap_or((rest, ""));
            let template = JsonPathTemplate::parse(&format!("{{.{path}}}")).unwrap();
            let found = template.render(&by_kind(&converted.manifests));
            if found != value {
                differences.push(format!("{input}\n  {path} is {found}"));
            }
        }
        differences.extend(
            problems
                .iter()
                .map(|problem| format!("{input}\n  has {problem}")),
        );
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn manifests_and_other_documents_are_not_converted() {
    for text in [
        "{kind: Task, id: a}",
        "{metadata: {name: a}}",
        "{name: a}",
        "[]",
        "[1]",
        "text",
    ] {
        assert_eq!(
            convert(&parse_value(text.as_bytes()).unwrap()),
            None,
            "{text}"
        );
    }
}

#[test]
fn different_ids_get_different_valid_names() {
    let long = "a".repeat(60);
    let ids = [
        "a/b-c",
        "a-b/c",
        "a-b-c",
        "a--b",
        "a/b",
        "a.b",
        "a_b",
        "A_b",
        "1a",
        "é",
        "",
        &long,
        &format!("{long}b"),
    ];
    let names = ids.map(path_name);
    for (index, name) in names.iter().enumerate() {
        assert_eq!(stoa_manifests::names::dns1035_label(name), None, "{name}");
        assert!(name.len() <= 52 && !names[..index].contains(name), "{name}");
    }
}

fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
    let fields = value.as_object().into_iter().flatten();
    let fields = fields.map(|(key, inner)| (key.replace('/', "~1"), inner));
    let items = value.as_array().into_iter().flatten().enumerate();
    for (key, inner) in fields.chain(items.map(|(index, inner)| (index.to_string(), inner))) {
        all.push(format!("{at}/{key}"));
        pointers(inner, &format!("{at}/{key}"), all);
    }
}

#[test]
fn a_wrong_value_in_any_field_causes_no_panic() {
    let wrong = [
        json!(null),
        json!(0),
        json!(i32::MAX),
        json!("é)[$"),
        json!([[]]),
        json!({"a": 1}),
    ];
    let mut rejected = 0;
    for (input, _) in cases() {
        let mut all = Vec::new();
        pointers(&input, "", &mut all);
        for (pointer, value) in all
            .iter()
            .flat_map(|at| wrong.iter().map(move |value| (at, value)))
        {
            let mut damaged = input.clone();
            *damaged.pointer_mut(pointer).unwrap() = value.clone();
            let problems = convert(&damaged).into_iter().flat_map(|one| one.problems);
            rejected += usize::from(problems.filter(|one| !one.warning).count() > 0);
        }
    }
    assert!(rejected > 1_000, "{rejected}");
}
