//! Invalid manifests: `stoa apply` and kubectl must report the location and the problem.

use stoa_harness::{TestCluster, TestResult, command};

const VALID_MANIFEST: &str = "apiVersion: stoa.dev/v1
kind: Task
metadata: {name: fine}
spec: {framework: honest, command: [\"true\"]}
---
";

/// An invalid document that follows a valid one, and the text expected from `stoa apply`.
struct BadManifestCase {
    what: &'static str,
    file: String,
    words: &'static [&'static str],
}

fn task(name: &str, spec: &str) -> String {
    format!("apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {{name: {name}}}\nspec: {spec}\n")
}

fn cases() -> Vec<BadManifestCase> {
    let row = |what, file: String, words| BadManifestCase { what, file, words };
    vec![
        row(
            "malformed YAML",
            "kind: Task\n  bad: [indent\n".into(),
            &["document 2", "line"],
        ),
        row(
            "an unknown kind",
            "apiVersion: stoa.dev/v1\nkind: Widget\nmetadata: {name: w}\n".into(),
            &["Widget"],
        ),
        row(
            "an unknown field",
            task("bad", "{framework: honest, command: [a], colour: blue}"),
            &["document 2", "line", "spec.colour"],
        ),
        row(
            "a negative quantity",
            task(
                "bad",
                "{framework: honest, command: [a], resources: {cpus: -1}}",
            ),
            &["document 2", "line", "spec.resources"],
        ),
        row(
            "an overflowing quantity",
            task(
                "bad",
                "{framework: honest, command: [a], resources: {mem: 99999999999999999999E}}",
            ),
            &["document 2", "spec.resources"],
        ),
        row(
            "no framework",
            task("bad", "{command: [a]}"),
            &["document 2", "spec.framework"],
        ),
        row(
            "a duplicate name",
            format!(
                "{}---\n{}",
                task("same", "{framework: honest, command: [a]}"),
                task("same", "{framework: honest, command: [b]}")
            ),
            &["same", "document 3"],
        ),
        row(
            "a duplicate key",
            task(
                "bad",
                "{framework: honest, framework: honest, command: [a]}",
            ),
            &["document 2", "framework"],
        ),
    ]
}

/// Applies every case and checks that the preceding valid document is not applied either.
pub(super) async fn check_rejected(cluster: &TestCluster) -> TestResult<()> {
    let mut faults = Vec::new();
    for row in cases() {
        let file = format!("{VALID_MANIFEST}{}", row.file);
        let output = cluster
            .stoa_with_stdin(&["apply", "-f", "-"], &file)
            .await?;
        let said = format!("{}{}", output.stdout, output.stderr).to_lowercase();
        let words = row
            .words
            .iter()
            .all(|word| said.contains(&word.to_lowercase()));
        if output.code != Some(1) || !words {
            faults.push(format!(
                "stoa apply of {}: wanted {:?}, got {output:?}",
                row.what, row.words
            ));
        }
        if row.what == "a duplicate name"
            || row.what == "a duplicate key"
            || !command::is_installed("kubectl")
        {
            continue;
        }
        // kubectl applies whatever is valid, so it gets only the invalid document.
        let output = cluster.kubectl(&["apply", "-f", "-"], &row.file).await?;
        if output.code != Some(1) || output.stderr.trim().is_empty() {
            faults.push(format!("kubectl apply of {}: {output:?}", row.what));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    let atomic = format!("{VALID_MANIFEST}{}", task("orphan", "{framework: honest}"));
    let args = ["apply", "--atomic", "--validate=ignore", "-f", "-"];
    cluster
        .stoa_with_stdin(&args, &atomic)
        .await?
        .expect_failure()?;
    Ok(())
}
