//! Error messages for invalid files name the offending element and the likely cause.

use super::*;

/// Returns the first problem from decoding or validation.
fn first_problem(bytes: &[u8]) -> String {
    let decoded = decode(bytes);
    let mut found = decoded.problems;
    found.extend(decoded.documents.iter().flat_map(check));
    found.first().map(ToString::to_string).unwrap_or_default()
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table, one row for each cause")]
fn a_broken_file_names_its_likely_cause() {
    let head = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n";
    let table: [(&[u8], &str); 22] = [
        (
            b"data:\n\tx: y\n",
            "line 6: is not YAML: this line is indented with a tab; use spaces",
        ),
        (
            b"data:\n  x: y\n\tz: y\n",
            "line 7: is not YAML: this line is indented with a tab; use spaces",
        ),
        (
            b"data:\n  x: caf\xe9\n",
            "line 6: column 9 has a byte that is not UTF-8, as in Windows-1252; save the file as \
             UTF-8",
        ),
        (
            "data:\n  x:\u{a0}y\n  z: y\n".as_bytes(),
            "line 6: is not YAML: column 5 has a no-break space, probably copied from a web page; \
             use a plain space",
        ),
        (
            "data: {x: “a: b”}\n".as_bytes(),
            "line 5: is not YAML: column 11 has a typographic quotation mark, probably copied \
             from a web page; use \" instead",
        ),
        (
            "“data”: {}\n".as_bytes(),
            "line 5: “data”: the key has typographic quotation marks, which become \
             part of the string; use \" instead",
        ),
        (
            "data: {x: “a”}\n".as_bytes(),
            "line 5: data.x: has typographic quotation marks, which become part of the \
             string; use \" instead",
        ),
        (
            "\u{a0}\u{a0}data: {}\n".as_bytes(),
            "line 5: \u{a0}\u{a0}data: the key starts or ends with a \
             no-break space, probably copied from a web page; use a plain space",
        ),
        (
            b"data:\n  x: a: b\n",
            "line 6: is not YAML: mapping values are not allowed in this context, at column 7; a \
             string that contains \": \" needs quotes",
        ),
        (
            "data:\n  x: he said “a”: b\n".as_bytes(),
            "line 6: is not YAML: mapping values are not allowed in this context, at column 17; a \
             string that contains \": \" needs quotes",
        ),
        (
            b"data:\n  x: @a\n",
            "line 6: is not YAML: unexpected character, at column 6; a string with this \
             character needs quotes",
        ),
        (
            b"data:\n  x: *.example.com\n",
            "line 6: data.x: refers to an undefined anchor; quote it if it is a string",
        ),
        (
            b"data:\n  x: {{ .Values.x }}\n",
            "line 6: data.x: a key must be a string; render templates, {{...}}, first",
        ),
        (
            b"data:\n  port: 8080\n",
            "line 6: data.port: must be a string, not a number: put it in quotes",
        ),
        (
            b"data:\n  debug: true\n",
            "line 6: data.debug: must be a string, not a boolean: put it in quotes",
        ),
        (
            b"data:\n  a: [b]\n",
            "line 6: data.a: must be a string, not a list",
        ),
        (
            b"binaryData:\n  a: b c\n",
            "line 6: binaryData.a: illegal base64 data at input byte 1: unexpected space; write \
             the value on one line, or as a `|` block",
        ),
        (
            b"  annotations:\n    a: b\n    prometheus.io/port: 9090\n",
            "line 7: metadata.annotations.prometheus.io/port: must be a string, not a number: put \
             it in quotes",
        ),
        (
            b"  labels: {app: web, canary: no, version: 1.10}\n",
            "line 5: metadata.labels.version: must be a string, not a number: put it in quotes",
        ),
        (
            b"```\n",
            "line 5: is not YAML: column 1 has a Markdown code fence; remove such lines",
        ),
        (b"data: {a: b}\n", ""),
        (b"data:\n  a: \xe2\x80\x9cb\xe2\x80\x9d and c\n", ""),
    ];
    for (body, expected) in table {
        let message = first_problem(&[head.as_bytes(), body].concat());
        let message = message.strip_prefix("document 1, ").unwrap_or(&message);
        assert_eq!(message, expected, "{}", String::from_utf8_lossy(body));
    }
}

#[test]
fn error_identifies_the_invalid_object() {
    let object = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "NAME"}}"#;
    let text = format!(
        "{}\n{}\n{{\"apiVersion\" \"v1\"}}\n",
        object.replace("NAME", "a"),
        object.replace("NAME", "b")
    );
    let decoded = decode(text.as_bytes());
    assert_eq!(names(&decoded), ["a", "b"]);
    assert_eq!(decoded.problems.len(), 1);
    assert_eq!(
        (decoded.problems[0].document, decoded.problems[0].line),
        (3, 3)
    );
    assert!(
        first_problem(b"apiVersion: stoa.dev/v1\nkind: task\nmetadata: {name: a}\n")
            .ends_with(r#"unknown kind "task"; did you mean "Task"?"#)
    );
}

/// A secret that must not appear in any message. The test also looks for substrings long enough to
/// leak it.
const SECRET: &str = "xq7#Jw9!vK2";

#[test]
fn messages_never_leak_secret_values() {
    let plain = format!("*{SECRET}");
    let values = [
        SECRET.to_owned(),
        plain,
        format!("!{SECRET} x"),
        format!("@{SECRET}"),
        format!("`{SECRET}"),
        format!("{SECRET}: {SECRET}"),
        format!("\"{SECRET}"),
        format!("“{SECRET}”"),
        format!("“{SECRET}: a”"),
        format!("[{SECRET}]"),
        format!("\u{a0}{SECRET}\u{a0}"),
        format!("|\n{SECRET}"),
        "0644997531".to_owned(),
        "6449975310000000000000001".to_owned(),
        "-.inf".to_owned(),
    ];
    let mut messages = 0;
    for (field, value) in ["data", "stringData", "other"]
        .iter()
        .flat_map(|f| values.iter().map(move |v| (f, v)))
    {
        let text = format!(
            "apiVersion: v1\nkind: Secret\nmetadata: {{name: a}}\n{field}:\n  k: {value}\n"
        );
        let decoded = decode(text.as_bytes());
        let found = decoded.problems.iter().cloned();
        let found: Vec<_> = found
            .chain(decoded.documents.iter().flat_map(check))
            .collect();
        messages += found.len();
        for problem in found {
            let message = problem.to_string();
            let bare = value.trim_matches(|c: char| !c.is_alphanumeric());
            let parts: Vec<char> = bare.chars().collect();
            let shows = parts
                .windows(4.min(parts.len()))
                .any(|part| message.contains(&part.iter().collect::<String>()));
            assert!(!shows, "{value}: {message}");
        }
    }
    assert!(messages > 2 * values.len(), "{messages}");
}
