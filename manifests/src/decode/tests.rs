//! Decoding tests with annotated documents.

mod forms;

mod messages;

use super::*;
use proptest::prelude::*;
use serde_json::json;

fn problems(text: &str) -> Vec<String> {
    decode(text.as_bytes())
        .problems
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Returns a ResourcePool document with this name.
fn pool(name: &str) -> String {
    format!(
        "---\napiVersion: stoa.dev/v1\nkind: ResourcePool\nmetadata: {{name: {name}}}\nspec: {{}}\n"
    )
}

fn names(decoded: &DecodedManifests) -> Vec<&str> {
    decoded
        .documents
        .iter()
        .map(|d| d.object["metadata"]["name"].as_str().unwrap())
        .collect()
}

#[test]
fn invalid_document_does_not_hide_valid_ones() {
    let bad = [
        "---\na: [1, 2\nb: 3\n",
        "---\na:\n\tx: 1\n",
        "---\na: b: c\n",
        "---\n@\n",
        "---\n\"unfinished\n",
        "---\n%nonsense\na\n",
    ];
    for bad in bad {
        let text = format!("{}{bad}{}", pool("one"), pool("two"));
        let decoded = decode(text.as_bytes());
        assert_eq!(names(&decoded), ["one", "two"], "{bad}");
        assert_eq!(decoded.problems.len(), 1, "{bad}");
        let problem = &decoded.problems[0];
        assert_eq!(problem.document, 2, "{bad}");
        assert!((6..=9).contains(&problem.line), "{bad}: {problem}");
        assert_eq!(
            (
                decoded.documents[1].index,
                decoded.documents[1].object["spec"].clone()
            ),
            (3, json!({}))
        );
    }
    let mut bytes = pool("one").into_bytes();
    bytes.extend(b"---\nkind: X\nname: \xff\xfe\n");
    bytes.extend(pool("two").bytes());
    assert_eq!(
        decode(&bytes).problems[0].to_string(),
        "document 2, line 8: column 7 has a byte that is not UTF-8, as in Windows-1252; save the \
         file as UTF-8"
    );
}

#[test]
fn problems_have_a_location_and_message() {
    let head = "apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {name: a}\n";
    let table = [
        (
            "spec:\n  a: 1\n  b: 2\n  a: 3\n",
            r#"7: spec.a: key "a" already set in map"#,
        ),
        (
            "spec: {1: a, '1': b}\n",
            r#"4: spec.1: key "1" already set"#,
        ),
        (
            "spec:\n  a: *nowhere\n",
            "5: spec.a: refers to an undefined anchor; quote it",
        ),
        (
            "spec: &s\n  a: [*s]\n",
            "5: spec.a[0]: an alias refers to its own ancestor",
        ),
        (
            "spec:\n  - .nan\n",
            "5: spec[0]: is not a finite number; quote it",
        ),
        (
            "spec:\n  a:\n    1e999\n",
            "6: spec.a: is not a finite number",
        ),
        (
            "spec:\n  - 1\n  - 18446744073709551616\n",
            "6: spec[1]: is too large for a number",
        ),
        (
            "spec:\n  a: !mine x\n",
            "5: spec.a: has an unsupported tag; quote it",
        ),
        ("spec: {[a]: 1}\n", "4: spec: a key must be a string"),
        ("spec: {<<: 1}\n", "4: spec: "),
        (
            "spec: {mode: 0648}\n",
            "4: spec.mode: starts with 0 but is not octal",
        ),
    ];
    for (body, expected) in table {
        let found = problems(&format!("{head}{body}"));
        let expected = format!("document 1, line {expected}");
        assert!(
            found.len() == 1 && found[0].starts_with(&expected),
            "{body}: {found:?}"
        );
    }
    assert_eq!(
        problems("- 1\n---\nkind: Task\n"),
        [
            "document 1, line 1: is not an object; a manifest has the fields apiVersion, kind, \
             metadata and spec",
            "document 2, line 3: apiVersion: Required value: write for example apiVersion: stoa.dev/v1",
            "document 2, line 3: metadata.name: Required value: an object needs a name, a non-empty string",
        ]
    );
}

#[test]
fn scalars_mean_what_they_mean_to_kubectl() {
    let text = "[~, True, +12, 0644, -010, 0999, '0999', 0o644, 0xff, 0x, 1_000, \
                18446744073709551615, 1., .5, ., 1e3, 1e, 1.2.3, 2026-01-02, 1:30, 64Mi, inf, !!str 1]";
    let expected = json!([
        null,
        true,
        12,
        420,
        -8,
        999,
        "0999",
        420,
        255,
        "0x",
        1000,
        u64::MAX,
        1,
        0.5,
        ".",
        1000,
        "1e",
        "1.2.3",
        "2026-01-02",
        "1:30",
        "64Mi",
        "inf",
        "1"
    ]);
    assert_eq!(parse_value(text.as_bytes()), Ok(expected));
    let keys = json!({"null": 1, "010": 2, "on": 3});
    assert_eq!(parse_value(b"{null: 1, 010: 2, on: 3}"), Ok(keys));
}

#[test]
fn verbatim_scalars_stay_as_typed() {
    let text = "ü: [12e4567, 18446744073709551616, 1.10, &a 0755, *a, True, true, yes, '1', ~]\n<<: {b: 0x10 }";
    let typed = json!({"ü": ["12e4567", "18446744073709551616", "1.10", "0755", "0755", "True", true, "yes", "1", null], "b": "0x10"});
    assert_eq!(parse_verbatim(text.as_bytes()), Ok(typed));
}

#[test]
fn a_warning_keeps_the_document() {
    let decoded = decode(format!("{}mode: 019\n", pool("a")).as_bytes());
    assert_eq!((decoded.documents.len(), decoded.problems.len()), (1, 1));
    assert!(decoded.problems[0].warning);
}

#[test]
fn duplicate_object_is_rejected() {
    let text = format!("{}{}{}", pool("a"), pool("b"), pool("a"));
    let decoded = decode(text.as_bytes());
    assert_eq!(names(&decoded), ["a", "b"]);
    let expected = r#"document 3, line 14: metadata.name: ResourcePool "a" is written twice in this file, first in document 1, line 2"#;
    assert_eq!(decoded.problems[0].to_string(), expected);
}

#[test]
fn empty_documents_and_comments_do_not_count() {
    let text = format!(
        "# a comment\n---\n# another\n{}---\n\n{}...\n",
        pool("a"),
        pool("b")
    );
    let decoded = decode(text.as_bytes());
    assert_eq!(decoded.problems, []);
    let places: Vec<_> = decoded
        .documents
        .iter()
        .map(|d| (d.index, d.line))
        .collect();
    assert_eq!(places, [(1, 5), (2, 12)]);
    assert_eq!(decode(b""), DecodedManifests::default());
    assert_eq!(
        decode(b"\xef\xbb\xbf# only this\r\n"),
        DecodedManifests::default()
    );
}

#[test]
fn document_marker_inside_a_string_does_not_split() {
    let text = format!("{}note: |\n  ---\n  still text\n", pool("a"));
    let decoded = decode(text.as_bytes());
    assert_eq!(decoded.problems, []);
    assert_eq!(decoded.documents[0].object["note"], "---\nstill text\n");
    let text = format!("%YAML 1.2\n{}", pool("b"));
    assert_eq!(names(&decode(text.as_bytes())), ["b"]);
}

#[test]
fn line_numbers_are_relative_to_the_file() {
    let text = "# intro\n---\napiVersion: stoa.dev/v1\nkind: TaskGroup\nmetadata:\n  name: g\nspec:\n  tasks:\n  - name: a\n    spec:\n      command: [x,\n        y]\n";
    let decoded = decode(text.as_bytes());
    let document = &decoded.documents[0];
    let table = [
        ("metadata.name", 6),
        ("spec.tasks", 8),
        ("spec.tasks[0]", 9),
        ("spec.tasks[0].spec.command[1]", 12),
        ("spec.tasks[0].spec.framework", 10),
        ("spec.tasks[3].name", 8),
        ("status", 3),
    ];
    for (path, line) in table {
        assert_eq!(document.line_of(path), line, "{path}");
    }
}

#[test]
fn anchors_and_merge_keys_are_resolved() {
    let text = "apiVersion: v1\nkind: X\nmetadata: {name: a}\nbase: &base {a: 1, b: 2}\nmore: &more {b: 3, c: 4}\n\
                one: {<<: *base, b: 5}\ntwo: {<<: [*base, *more]}\nthree: *base\nfour: {b: 6, \"<<\": 1}\n";
    let decoded = decode(text.as_bytes());
    assert_eq!(decoded.problems, []);
    let object = &decoded.documents[0].object;
    assert_eq!(object["one"], json!({"a": 1, "b": 5}));
    assert_eq!(object["two"], json!({"a": 1, "b": 2, "c": 4}));
    assert_eq!(object["three"], json!({"a": 1, "b": 2}));
    assert_eq!(object["four"], json!({"b": 6, "<<": 1}));
}

#[test]
fn lists_expand_to_their_items() {
    let text = "apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: ConfigMap\n  metadata: {name: a}\n\
                - apiVersion: v1\n  kind: ConfigMap\n  metadata: {name: b}\n- kind: ConfigMap\n";
    let decoded = decode(text.as_bytes());
    assert_eq!(names(&decoded), ["a", "b"]);
    assert_eq!(decoded.documents[1].line_of("metadata.name"), 9);
    assert_eq!(decoded.problems.len(), 2);
    assert!(
        decoded.problems.iter().all(|p| p.line == 10),
        "{:?}",
        decoded.problems
    );
}

#[test]
fn single_and_concatenated_json_is_decoded() {
    let one = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"data":{"k":"\ud83d\ude00 \/ \t"}}"#;
    let decoded = decode(one.as_bytes());
    assert_eq!(decoded.problems, []);
    assert_eq!(
        decoded.documents[0].object,
        serde_json::from_str::<Value>(one).unwrap()
    );
    let two = format!("{one}\n\n{}", one.replace("\"a\"", "\"b\""));
    let decoded = decode(two.as_bytes());
    assert_eq!(names(&decoded), ["a", "b"]);
    assert_eq!(decoded.documents[1].line, 3);
    let tabs = serde_json::to_string_pretty(&decoded.documents[0].object)
        .unwrap()
        .replace("  ", "\t");
    assert_eq!(
        decode(tabs.as_bytes()).documents[0].object,
        decoded.documents[0].object,
        "{tabs}"
    );
}

#[test]
fn yaml_bombs_are_rejected() {
    let mut laughs =
        "apiVersion: v1\nkind: X\nmetadata: {name: a}\nl0: &l0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..9 {
        let before = format!("*l{}", level - 1);
        laughs.push_str(&format!(
            "l{level}: &l{level} [{}]\n",
            [before.as_str(); 10].join(",")
        ));
    }
    let messages = problems(&laughs);
    assert_eq!(messages.len(), 1);
    assert!(
        messages[0].contains("aliases add more than"),
        "{messages:?}"
    );

    let mut tower = "apiVersion: v1\nkind: X\nmetadata: {name: a}\nl0: &l0 [x]\n".to_owned();
    for level in 1..200 {
        tower.push_str(&format!("l{level}: &l{level} [*l{}]\n", level - 1));
    }
    assert!(
        problems(&tower)[0].contains("nested deeper than 100"),
        "{:?}",
        problems(&tower)
    );

    for deep in [
        "[".repeat(100_000),
        "{a: ".repeat(100_000),
        "- ".repeat(5_000),
    ] {
        assert_eq!(problems(&deep).len(), 1);
    }
    let wide = vec![b' '; DOCUMENT_BYTES_MAX + 1];
    assert_eq!(decode(&wide), DecodedManifests::default());
    let wide = vec![b'x'; DOCUMENT_BYTES_MAX + 1];
    assert_eq!(decode(&wide).problems.len(), 1);
}

#[test]
fn the_deepest_document_leaves_room_on_the_stack() {
    let deep = |levels| format!("{}1{}", "{a: ".repeat(levels), "}".repeat(levels));
    let read = move || [100, 101].map(|levels| parse_verbatim(deep(levels).as_bytes()).is_ok());
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES_MIN - (1 << 20));
    assert_eq!(thread.spawn(read).unwrap().join().unwrap(), [true, false]);
}

#[test]
fn stoa_kinds_are_validated_client_side() {
    let text = "apiVersion: stoa.dev/v1\nkind: Task\nmetadata:\n  name: a\nspec:\n  framework: f\n  comand: [x]\n  command: [x]\n  \
                resources:\n    cpus: -1\n  restartPolicy: Sometimes\n  priority: high\n  killPolicy:\n    gracePeriod: soon\n";
    let decoded = decode(text.as_bytes());
    let messages: Vec<_> = check(&decoded.documents[0])
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        messages,
        [
            r#"document 1, line 7: spec.comand: unknown field "spec.comand"; did you mean "command"?"#,
            r#"document 1, line 10: spec.resources.cpus: Invalid value: -1: "-1" is negative; the minimum is 0"#,
            r#"document 1, line 11: spec.restartPolicy: Unsupported value: "Sometimes": supported values: "Never", "OnFailure", "Always""#,
            r#"document 1, line 12: spec.priority: Invalid value: "string": spec.priority in body must be of type integer: "string""#,
            r#"document 1, line 14: spec.killPolicy.gracePeriod: Invalid value: "soon": "soon" is not a duration: a number is missing; write for example "30s", "1h30m" or "500ms""#,
        ]
    );
    let of = |version: &str, kind: &str| {
        let text = format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\n");
        let decoded = decode(text.as_bytes());
        check(&decoded.documents[0])
            .iter()
            .map(|p| p.message.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(of("v1", "ConfigMap"), [""; 0]);
    assert_eq!(
        of("stoa.dev/v2", "Task"),
        [r#"Unsupported value: "stoa.dev/v2": supported values: "stoa.dev/v1""#]
    );
    assert!(
        of("stoa.dev/v1", "Pod")[0]
            .starts_with(r#"unknown kind "Pod"; the kinds of stoa.dev/v1 are ResourcePool,"#)
    );
}

#[test]
fn yaml_is_written_as_kubectl_does() {
    let object = json!({"kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": "a", "labels": {}, "at": "2026-01-02T03:04:05Z"},
        "spec": {"command": ["/bin/sh", "-c", "a\nb\n"], "env": {"A": "yes", "B": "1", "C": "a: b", "D": "", "E": "x:y", "F": "-1", "G": "--- a", "H": "- a", "I": "--all"}, "num": 1, "list": [{"a": 1, "b": [2]}, []]}});
    let expected = "\
apiVersion: stoa.dev/v1
kind: Task
metadata:
  at: \"2026-01-02T03:04:05Z\"
  labels: {}
  name: a
spec:
  command:
  - /bin/sh
  - -c
  - |
    a
    b
  env:
    A: \"yes\"
    B: \"1\"
    C: \"a: b\"
    D: \"\"
    E: x:y
    F: \"-1\"
    G: \"--- a\"
    H: \"- a\"
    I: --all
  list:
  - a: 1
    b:
    - 2
  - []
  num: 1
";
    assert_eq!(to_yaml(&object), expected);
}

#[test]
fn every_example_is_valid() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        // Prometheus rule files are not manifests.
        if entry.path().extension().is_none_or(|e| e != "yaml")
            || entry.file_name() == "alerts.yaml"
        {
            continue;
        }
        let decoded = decode(&std::fs::read(entry.path()).unwrap());
        let found: Vec<_> = decoded.documents.iter().flat_map(check).collect();
        assert_eq!(
            (decoded.problems, found),
            (vec![], vec![]),
            "{}",
            entry.path().display()
        );
        assert!(!decoded.documents.is_empty());
        count += 1;
    }
    assert!(count >= 7);
}

fn values() -> impl Strategy<Value = Value> {
    let text = prop_oneof![
        "\\PC{0,12}",
        any::<String>(),
        "[-+.0-9eExo_:TZ]{1,8}",
        "[ \\n\\ta-c#:-]{0,12}",
        Just("yes".to_owned()),
        Just("---".to_owned()),
        Just("null".to_owned()),
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>()
            .prop_filter("a whole number returns as an integer", |it| {
                it.fract() != 0.0 || it.abs() > 1e19
            })
            .prop_map(Value::from),
        text.prop_map(Value::from),
    ];
    let key = prop_oneof!["[a-z]{1,4}", "\\PC{0,6}", any::<String>()];
    leaf.prop_recursive(4, 24, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(key.clone(), inner, 0..4)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode(&bytes);
    }

    #[test]
    fn yaml_like_text_never_panics(text in "([a-c]|\\n|  |: |- |---\\n|[\\[\\]{},&*!|>'\"#%@<?~]|\\.\\.\\.\\n){0,60}") {
        let decoded = decode(text.as_bytes());
        decoded.documents.iter().for_each(|document| { let _ = check(document); });
    }

    #[test]
    fn emitted_yaml_round_trips(value in values()) {
        let object = json!({"apiVersion": "v1", "kind": "X", "metadata": {"name": "a"}, "spec": value});
        let text = to_yaml(&object);
        let decoded = decode(text.as_bytes());
        // A key that starts or ends with an unusual space is accepted with a warning.
        prop_assert!(decoded.problems.iter().all(|problem| problem.warning), "{}", text);
        prop_assert_eq!(&decoded.documents[0].object, &object, "{}", text);
    }
}

#[test]
fn long_strings_and_many_documents_do_not_multiply_memory() {
    let long = "x".repeat(64_000);
    let document = |name: usize, aliases: usize| {
        let copies = vec!["*a"; aliases].join(",");
        format!("{}a: &a {long}\nb: [{copies}]\n", pool(&format!("p{name}")))
    };
    let file: String = (0..23).map(|name| document(name, 1_000)).collect();
    let found = problems(&file);
    assert_eq!(found.len(), 1);
    assert!(found[0].contains("with its aliases expanded"), "{found:?}");
}
