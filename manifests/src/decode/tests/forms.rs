//! Decodes the same file in the encodings and line endings that editors, Windows and PowerShell
//! produce.

use super::*;

const BOM: &str = "\u{feff}";

type FileEncodingCase = (&'static str, fn(&str) -> Vec<u8>);

const ENCODINGS: [FileEncodingCase; 19] = [
    ("as it is", |text| text.into()),
    ("UTF-8 with mark", |text| format!("{BOM}{text}").into()),
    ("PowerShell's >", |text| {
        utf16(&format!("{BOM}{}", windows(text)), u16::to_le_bytes)
    }),
    ("UTF-16 big-endian with mark", |text| {
        utf16(&format!("{BOM}{text}"), u16::to_be_bytes)
    }),
    ("Windows line ends", |text| windows(text).into()),
    ("old Mac line ends", |text| text.replace('\n', "\r").into()),
    ("mixed line ends", |text| {
        let lines = text.lines().zip(["\r\n", "\n", "\r"].into_iter().cycle());
        lines
            .flat_map(|(line, end)| [line, end])
            .collect::<String>()
            .into()
    }),
    ("no line end at the end", |text| text.trim_end().into()),
    ("blank lines at the end", |text| {
        format!("{text}\n\n  \n").into()
    }),
    ("blanks at the end of lines", |text| {
        append_to_lines(text, "  ")
    }),
    ("tabs at the end of lines", |text| {
        append_to_lines(text, "\t")
    }),
    ("comments at the end of lines", |text| {
        append_to_lines(text, "\t# note")
    }),
    ("a marker before and after", |text| {
        format!("---\n{text}---\n").into()
    }),
    ("ended documents", |text| {
        format!("{text}...\n# no more\n").into()
    }),
    ("a directive", |text| {
        format!("%YAML 1.2\n---\n{text}").into()
    }),
    ("directives between documents", |text| {
        format!("%YAML 1.2\n---\n# nothing\n...\n%YAML 1.2\n---\n{text}").into()
    }),
    ("JSON in a row", |text| {
        let objects = objects(text.as_bytes())
            .into_iter()
            .map(|object| object.to_string());
        objects.collect::<Vec<_>>().join("\n").into()
    }),
    ("JSON with mark, indented by tabs", |text| {
        let text = format!("{:#}\n", list(text));
        let lines = text.lines().map(|line| {
            let bare = line.trim_start();
            format!("{}{bare}\n", "\t".repeat((line.len() - bare.len()) / 2))
        });
        format!("{BOM}{}", lines.collect::<String>()).into()
    }),
    ("a list in YAML", |text| to_yaml(&list(text)).into()),
];

fn utf16(text: &str, to: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to).collect()
}

fn windows(text: &str) -> String {
    text.replace('\n', "\r\n")
}

fn list(text: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": objects(text.as_bytes())})
}

/// Appends text to each line, except inside block scalars, where it would become content.
fn append_to_lines(text: &str, what: &str) -> Vec<u8> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let (mut out, mut block) = (String::new(), None);
    for line in text.lines() {
        if block.is_some_and(|start| line.trim().is_empty() || indent(line) > start) {
            out.push_str(&format!("{line}\n"));
            continue;
        }
        block = line.ends_with('|').then(|| indent(line));
        out.push_str(&format!("{line}{what}\n"));
    }
    out.into()
}

fn objects(bytes: &[u8]) -> Vec<Value> {
    let decoded = decode(bytes);
    assert_eq!(decoded.problems, []);
    let objects = decoded
        .documents
        .into_iter()
        .map(|document| document.object);
    objects.collect()
}

#[test]
fn examples_decode_equally_in_every_encoding() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");
    let mut count = 0;
    let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    // Directories contain programs, and Prometheus rule files are not manifests.
    let is_manifest =
        |entry: &std::fs::DirEntry| entry.path().is_file() && entry.file_name() != "alerts.yaml";
    for entry in entries.filter(is_manifest) {
        let text = std::fs::read_to_string(entry.path()).unwrap();
        let expected = objects(text.as_bytes());
        for (form, write) in ENCODINGS {
            let name = entry.path();
            assert_eq!(
                objects(&write(&text)),
                expected,
                "{form}: {}",
                name.display()
            );
            count += 1;
        }
    }
    assert!(count >= 7 * ENCODINGS.len());
}

#[test]
fn concatenated_files_are_split() {
    let (a, b) = (pool("a"), pool("b"));
    for joined in [
        format!("{BOM}{a}{BOM}{b}"),
        format!("{BOM}{a}{BOM}# a comment\n{b}"),
    ] {
        for bytes in [joined.clone().into(), utf16(&joined, u16::to_le_bytes)] {
            let decoded = decode(&bytes);
            assert_eq!(decoded.problems, [], "{joined}");
            assert_eq!(names(&decoded), ["a", "b"], "{joined}");
        }
    }
}

#[test]
fn items_of_a_typed_list_need_no_type() {
    let list = |kind: &str, items: Value| json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"resourceVersion": "7"}, "items": items});
    let item = json!({"metadata": {"name": "a"}, "spec": {}});
    let read = |list: &Value| decode(list.to_string().as_bytes());
    let pools = read(&list("ResourcePoolList", json!([item])));
    assert_eq!(pools.problems, []);
    let object = &pools.documents[0].object;
    assert_eq!(
        (&object["kind"], &object["apiVersion"]),
        (&json!("ResourcePool"), &json!("stoa.dev/v1"))
    );
    for empty in [json!([]), Value::Null] {
        assert_eq!(read(&list("TaskList", empty)), DecodedManifests::default());
    }
    assert_eq!(read(&list("List", json!([item]))).problems.len(), 2);
    // A custom kind may also end in `List`.
    let own = json!({"apiVersion": "x.dev/v1", "kind": "AllowList", "metadata": {"name": "a"}, "items": ["b"]});
    assert_eq!(read(&own).documents[0].object, own);
    let several = format!("{0}\n{0}", list("TaskList", json!([])));
    assert_eq!(decode(several.as_bytes()), DecodedManifests::default());
}

#[test]
fn one_document_of_any_shape_is_read() {
    for (text, expected) in [
        ("", Value::Null),
        ("# nothing\n---\n", Value::Null),
        (
            "[{op: remove, path: /a}]",
            json!([{"op": "remove", "path": "/a"}]),
        ),
        ("{\"a\": 1}\n", json!({"a": 1})),
        ("a: 1\r\nb: 2\r\n", json!({"a": 1, "b": 2})),
    ] {
        assert_eq!(parse_value(text.as_bytes()), Ok(expected), "{text}");
    }
    assert_eq!(parse_value(b"a: 1\n---\nb: 2\n").unwrap_err().line, 2);
}
