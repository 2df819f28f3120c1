//! Checks that the CLI prints only through its writer, which escapes control characters.

use std::path::Path;

use super::{is_test, production, read, report, root, sources};

/// The files that may use the standard streams directly.
const EXEMPT_FILES: [&str; 6] = [
    "cli/src/stdio.rs",
    // The destinations of the log. The writer wraps them.
    "cli/src/runtime.rs",
    "cli/src/systemd.rs",
    // These write a tar archive, and JSON for the parent process.
    "cli/src/command/claim/export.rs",
    // It passes the streams of a job's tasks on.
    "cli/src/slurm/step/streams.rs",
    "cli/src/up/rootless/holder.rs",
];

fn bypasses_writer(line: &str) -> bool {
    const WRITES: [&str; 6] = [
        "print!",
        "println!",
        "stdout()",
        "stderr()",
        "io::stdout",
        "io::stderr",
    ];
    let is_query = line.contains(".is_terminal()") || line.contains("tcgetwinsize(");
    !is_query && WRITES.iter().any(|write| line.contains(write))
}

#[test]
fn the_cli_prints_only_through_its_writer() {
    let mut problems = Vec::new();
    for path in sources() {
        let is_exempt = EXEMPT_FILES.iter().any(|file| path == Path::new(file));
        if !path.starts_with("cli/src") || is_test(&path) || is_exempt {
            continue;
        }
        for (index, line) in production(&read(&root().join(&path))).lines().enumerate() {
            if bypasses_writer(line) {
                problems.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    report("use `output::line`, `note`, `warn` or `raw` at", &problems);
}

#[test]
fn a_direct_write_is_found() {
    assert!(bypasses_writer("eprintln!(\"{message}\");"));
    assert!(bypasses_writer("let mut out = stdout().lock();"));
    assert!(!bypasses_writer("if io::stderr().is_terminal() {"));
}
