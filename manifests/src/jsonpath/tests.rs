//! Table tests of what each path matches and which paths are rejected.

use serde_json::{Value, json};

use super::{JsonPathExpr, JsonPathTemplate};

fn object() -> Value {
    json!({
        "metadata": {"name": "x", "annotations": {"a.b/c": "d", "it]s": "odd"}},
        "status": {
            "n": 3, "absent": null, "words": ["p", "q", "r"],
            "conditions": [
                {"type": "Old", "status": "False", "n": 9},
                {"type": "Ready", "status": "True", "n": 10, "more": {"n": 11}},
                {"status": "Unknown"},
            ],
        },
    })
}

/// Paths and their matches, as a template prints them.
const MATCH_CASES: &[(&str, &str)] = &[
    // Fields.
    (".metadata.name", "x"),
    ("metadata.name", "x"),
    ("$.metadata.name", "x"),
    ("{.metadata.name}", "x"),
    ("{ .metadata.name }", "x"),
    (".status.n", "3"),
    (".status.absent", "null"),
    (r".metadata.annotations.a\.b/c", "d"),
    (".metadata.annotations['a.b/c']", "d"),
    (".metadata.annotations[\"a.b/c\"]", "d"),
    (r".metadata.annotations['a\.b/c']", "d"),
    (".metadata.annotations['it]s']", "odd"),
    ("['metadata.name', 'status.n']", "x 3"),
    (".status['conditions[1].type']", "Ready"),
    (".missing.field", ""),
    (".metadata.name.deeper", ""),
    // Elements.
    (".status.words[0]", "p"),
    (".status.words.[0]", "p"),
    (".status.words[-1]", "r"),
    (".status.words[3]", ""),
    (".status.words[-4]", ""),
    (".status.words[*]", "p q r"),
    (".status.words.*", "p q r"),
    (".status.words[0,2]", "p r"),
    (".status.words[2,0,1]", "r p q"),
    (".metadata['name','missing']", "x"),
    (".status.words", r#"["p","q","r"]"#),
    (".status.n[0]", ""),
    // Slices.
    (".status.words[1:]", "q r"),
    (".status.words[:1]", "p"),
    (".status.words[-2:-1]", "q"),
    (".status.words[0:9:2]", "p r"),
    (".status.words[-9:2]", "p q"),
    (".status.words[2:1]", ""),
    // Recursive descent.
    ("..type", "Old Ready"),
    (".status.conditions..n", "9 10 11"),
    ("..words[0]", "p"),
    ("..annotations['a.b/c']", "d"),
    ("..[0].type", "Old"),
    // Filters.
    (r#".status.conditions[?(@.type=="Ready")].status"#, "True"),
    (".status.conditions[?(@.type == 'Ready')].status", "True"),
    (".status.conditions[?(.type=='Ready')].status", "True"),
    (".status.conditions[?(@.type==Ready)].status", "True"),
    (".status.conditions[?(@.type!='Ready')].status", "False"),
    (".status.conditions[?(@.type)].n", "9 10"),
    (".status.conditions[?(@.more.n)].n", "10"),
    (".status.conditions[?(@.n>9)].type", "Ready"),
    (".status.conditions[?(@.n>=9)].type", "Old Ready"),
    (".status.conditions[?(@.n<10)].type", "Old"),
    (".status.conditions[?(@.n<=9)].type", "Old"),
    (".status.conditions[?(@.n<@.more.n)].type", "Ready"),
    (".status.conditions[?(@.type=='=]')].type", ""),
    (".status.words[?(@=='q')]", "q"),
    (".status.words[?(@!='q')]", "p r"),
];

#[test]
fn paths_select_the_expected_values() {
    let object = object();
    for (text, expected) in MATCH_CASES {
        let template = JsonPathTemplate::parse(text).unwrap();
        assert_eq!(template.render(&object), *expected, "{text}");
        let path = JsonPathExpr::parse(text).unwrap();
        assert_eq!(path.first(&object), path.all(&object).first().copied());
    }
    for whole in ["", ".", "{.}", "$", "@"] {
        assert_eq!(
            JsonPathExpr::parse(whole).unwrap().first(&object),
            Some(&object)
        );
    }
}

#[test]
fn templates_mix_text_and_paths() {
    let object = object();
    for (text, expected) in [
        ("name={.metadata.name}{\"\\n\"}", "name=x\n"),
        ("{.status.words[0]} {.status.words[-1]}", "p r"),
        (r#"{"{\"a\"}\t"}{'}'}"#, "{\"a\"}\t}"),
        ("{range .status.words[*]}{@}, {end}.", "p, q, r, ."),
        (
            "{range .status.conditions[*]}{.type}:{range .more}{.n}{end};{end}",
            "Old:;Ready:11;:;",
        ),
        ("{range .missing[*]}{.type}{end}none", "none"),
        ("{range .status.words[*]}<{.}>", "<p><q><r>"),
    ] {
        let template = JsonPathTemplate::parse(text).unwrap();
        assert_eq!(template.render(&object), expected, "{text}");
    }
}

#[test]
fn invalid_paths_are_rejected() {
    for path in [
        ".a[",
        ".a[x]",
        ".a[0",
        ".a[1:2:0]",
        ".a[1:2:3:4]",
        ".a[?(@.x>1]",
        ".a[?(@.x[y]>1)]",
        ".a b",
        ".a]",
        "if .a",
    ] {
        assert!(JsonPathExpr::parse(path).is_err(), "{path}");
        assert!(JsonPathTemplate::parse(path).is_err(), "{path}");
    }
    for template in [
        "{.a",
        "{.a[0}",
        "{end}",
        "{range .a[}",
        "{.a} {end}",
        "{.a}}{",
    ] {
        assert!(JsonPathTemplate::parse(template).is_err(), "{template}");
    }
}

#[test]
fn only_an_index_outside_an_existing_list_is_an_error() {
    let value = serde_json::json!({"none": [], "two": [{"a": [1]}, {"a": []}]});
    for (text, is_valid) in [
        ("{.none[*].a}{.missing[0]}{.two[-2]}{.two[0:2]}", true),
        ("{.none[0].a}", false),
        ("{.two[-3]}", false),
        ("{.two[0:3]}", false),
        ("{.two[0,2]}", false),
        ("{range .two[*]}{.a[0]}{end}", false),
    ] {
        let template = JsonPathTemplate::parse(text).unwrap();
        assert_eq!(template.check_bounds(&value).is_ok(), is_valid, "{text}");
    }
}
