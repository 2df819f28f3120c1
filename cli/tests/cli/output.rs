//! Tests what scripts and terminals receive: templates, writes without a match, and control characters.

use std::path::Path;

use super::{CliOutput, UpProcess, piped, run};

const ONE: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: one, finalizers: [a.dev/b]}, data: {k: v}}";
const TWO: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: two}, data: {k: w}}";

/// JSON leaves the second control character, an 8-bit CSI, as it is.
const CONTROL_TEXT: &str = "marker\x1b[2J\u{9b}8m\nforged";

const OBJECTS_WITH_CONTROL_TEXT: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: notes, annotations: {note: "marker\e[2J\x9b8m\nforged"}}}
---
{apiVersion: v1, kind: Event, metadata: {name: notes.1}, type: Warning, reason: Note, message: "marker\e[2J\x9b8m\nforged",
  involvedObject: {apiVersion: v1, kind: ConfigMap, name: notes, namespace: default}}
"#;

fn succeed(dir: &Path, line: &str, input: &str) -> CliOutput {
    let output = piped(dir, line, input);
    assert_eq!(output.code, Some(0), "{line}: {}", output.err);
    output
}

/// The checks share a cluster, whose start takes longer than they do.
#[test]
fn output_suits_scripts_and_terminals() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let up = UpProcess::start(dir);

    check_templates(dir);
    check_writes_without_a_match(dir);
    check_many_objects(dir);

    succeed(dir, "create -f -", OBJECTS_WITH_CONTROL_TEXT);
    check_text_for_people_is_escaped(dir);
    check_other_output_is_unchanged(dir);
    super::credentials::check(dir);
    up.interrupt();
}

fn check_templates(dir: &Path) {
    let both = format!("{ONE}\n---\n{TWO}");
    let both = both.as_str();
    for (verb, input, form, expected) in [
        ("apply", both, "jsonpath={.metadata.name},", "one,two,"),
        (
            "apply",
            both,
            "jsonpath={.kind}/{.data.k},",
            "ConfigMap/v,ConfigMap/w,",
        ),
        ("apply", both, "jsonpath={.metadata.finalizers[1]}", ""),
        (
            "apply",
            both,
            "jsonpath={.kind}:{.items[*].data.k}",
            "List:v w",
        ),
        ("apply", both, "jsonpath={['items'][*].missing},", ","),
        ("apply", both, "jsonpath={..data.k}", "v w"),
        ("apply", both, "jsonpath={'done'}", "done"),
        ("get", ONE, "jsonpath={.data.k}", "v"),
        ("get", ONE, "jsonpath={.items[0].data.k}", "v"),
        ("get", ONE, "go-template={{.data.k}}", "v"),
        (
            "get",
            ONE,
            "go-template={{.kind}}:{{.items.k}}",
            "List:<no value>",
        ),
        ("get", both, "jsonpath={.kind}", "List"),
    ] {
        let line = format!("{verb} -f - -o {form}");
        assert_eq!(succeed(dir, &line, input).out, expected, "{line}");
    }
}

/// More than one page, and more than one window of requests.
fn check_many_objects(dir: &Path) {
    let names = Vec::from_iter((0..510).map(|n| format!("many-{n:03}")));
    let each = |line: &str| String::from_iter(names.iter().map(|name| line.replace("NAME", name)));
    let file =
        each("---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: NAME, labels: {many: a}}}\n");
    for (line, expected) in [
        ("create -f -", "configmap/NAME created\n"),
        ("get cm -l many -o name", "configmap/NAME\n"),
        (
            "get cm -l many -o jsonpath={.items[*].metadata.name}",
            "NAME ",
        ),
        ("delete cm -l many", "configmap \"NAME\" deleted\n"),
    ] {
        let input = if line.ends_with("-f -") {
            file.as_str()
        } else {
            ""
        };
        assert_eq!(
            succeed(dir, line, input).out.trim_end(),
            each(expected).trim_end()
        );
    }

    let task = |name: &str| {
        let spec = "{framework: default, command: ['true'], resources: {cpus: '1', mem: 32Mi}, after: {success: [absent]}}";
        format!(
            "---\n{{apiVersion: stoa.dev/v1, kind: Task, metadata: {{name: {name}}}, spec: {spec}}}\n"
        )
    };
    succeed(dir, "create -f -", &["a", "b"].map(task).concat());
    let partly = piped(
        dir,
        "create -f - -o name",
        &["c", "b", "d"].map(task).concat(),
    );
    assert_eq!(partly.out, "task.stoa.dev/c\ntask.stoa.dev/d\n");
    assert_eq!(partly.code, Some(1), "{}", partly.err);
    succeed(dir, "delete tasks a b c d", "");
}

fn check_writes_without_a_match(dir: &Path) {
    for line in [
        "set image deploy -l app=typo app=web:2",
        "set env deploy -l app=typo A=b",
        "set resources deploy --all --limits cpu=1",
        "taint node -l app=typo a=b:NoSchedule",
        "rollout restart deploy -l app=typo",
        "rollout undo deploy -l app=typo",
        "rollout pause deploy -l app=typo",
        "label cm -l app=typo a=b",
        "annotate cm -l app=typo a=b",
        "delete cm -l app=typo",
        "delete cm typo --ignore-not-found",
        "recovery keep --all",
    ] {
        let output = succeed(dir, line, "");
        assert_eq!(output.out, "", "{line}");
        assert_eq!(output.err, "No resources found\n", "{line}");
    }
}

fn check_text_for_people_is_escaped(dir: &Path) {
    let has_control = |text: &str| text.contains(['\x1b', '\u{9b}']);
    for line in [
        "get events -A",
        "get events -o custom-columns=TEXT:.message",
        "events -A",
        "describe cm notes",
    ] {
        let text = succeed(dir, line, "").out;
        assert!(
            text.contains(r"marker\u{1b}[2J\u{9b}8m\nforged"),
            "{text:?}"
        );
        assert!(
            !has_control(&text) && !text.contains("\nforged"),
            "{text:?}"
        );
    }

    let changed = OBJECTS_WITH_CONTROL_TEXT.replacen("marker", "changed", 1);
    let diff = piped(dir, "diff -f -", &changed).out;
    let error = run(dir, "apply -f marker\x1b[2J").err;
    for text in [diff, error] {
        assert!(text.contains("marker") && !has_control(&text), "{text:?}");
    }
}

fn check_other_output_is_unchanged(dir: &Path) {
    for form in ["jsonpath={.message}", "go-template={{.message}}"] {
        let line = format!("get event notes.1 -o {form}");
        assert_eq!(succeed(dir, &line, "").out, CONTROL_TEXT);
    }

    let json = serde_json::to_string(CONTROL_TEXT).unwrap();
    for line in ["get events -o json", "get --raw /api/v1/events"] {
        assert!(succeed(dir, line, "").out.contains(&json), "{line}");
    }

    for line in [r"run bold -- printf \033[1m\n", "logs bold"] {
        assert_eq!(succeed(dir, line, "").out, "\x1b[1m\n", "{line}");
    }
}
