//! Applies the steps of `docs/develop/adding-a-kind.md` to a copy of the sources, and runs the tests of the
//! affected crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use stoa_harness::{TestError, TestResult, error, host};

use super::sources::{cargo, copy_sources};

/// Upper bounds on edits and files that the page promises.
const EDITS_MAX: usize = 8;
const FILES_MAX: usize = 6;

/// One code block of the page.
#[derive(Debug)]
struct DocEdit {
    /// The file named by the preceding heading.
    file: String,
    /// `diff`, or the language of a new file.
    language: String,
    text: String,
}

/// Runs `stoa-e2e new-kind`.
pub(crate) fn run() -> TestResult<ExitCode> {
    let root = host::repository_root();
    let target = root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
    let copy = tempfile::tempdir()?;
    copy_sources(&root, copy.path())?;
    for (file, text) in edited_files(&root)? {
        fs::write(copy.path().join(file), text)?;
    }
    test(copy.path(), &target)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the new text of each file that the page edits.
fn edited_files(root: &Path) -> TestResult<BTreeMap<String, String>> {
    let page = fs::read_to_string(root.join("docs/develop/adding-a-kind.md"))?;
    let edits = edits(&page)?;
    let files: BTreeSet<&str> = edits.iter().map(|edit| &*edit.file).collect();
    if edits.len() > EDITS_MAX || files.len() > FILES_MAX {
        let found = format!("{} edits in {} files", edits.len(), files.len());
        return Err(TestError::new(format!(
            "{found}: at most {EDITS_MAX} in {FILES_MAX}"
        )));
    }
    let mut edited = BTreeMap::new();
    for edit in &edits {
        let text = edited
            .remove(&edit.file)
            .or_else(|| fs::read_to_string(root.join(&edit.file)).ok());
        edited.insert(edit.file.clone(), apply(edit, text)?);
    }
    Ok(edited)
}

/// Returns the page's code blocks, each with the file from the last heading that names one.
fn edits(page: &str) -> TestResult<Vec<DocEdit>> {
    let (mut file, mut edits, mut block) = (None, Vec::new(), None::<DocEdit>);
    for line in page.lines() {
        if let Some(mut edit) = block.take() {
            if line == "```" {
                edits.push(edit);
            } else {
                edit.text.push_str(line);
                edit.text.push('\n');
                block = Some(edit);
            }
        } else if let Some(language) = line.strip_prefix("```") {
            let file: &String = file
                .as_ref()
                .ok_or_else(|| TestError::new("a block before any file was named"))?;
            block = Some(DocEdit {
                file: file.clone(),
                language: language.to_owned(),
                text: String::new(),
            });
        } else if let Some(heading) = line.strip_prefix("### `") {
            file = Some(heading.trim_end_matches('`').to_owned());
        }
    }
    Ok(edits)
}

/// Returns the text of the edit's file afterwards. `text` is `None` if it does not exist.
fn apply(edit: &DocEdit, text: Option<String>) -> TestResult<String> {
    if edit.language != "diff" {
        error::ensure(text.is_none(), || format!("{} is there already", edit.file))?;
        return Ok(edit.text.clone());
    }
    let (mut before, mut after) = (String::new(), String::new());
    for line in edit.text.split_inclusive('\n') {
        match line.split_at(1) {
            // Editors strip the single space of an empty context line.
            ("\n", _) => {
                before.push('\n');
                after.push('\n');
            }
            (" ", kept) => {
                before.push_str(kept);
                after.push_str(kept);
            }
            ("+", new) => after.push_str(new),
            _ => {
                return Err(TestError::new(format!(
                    "{}: neither ' ' nor '+': {line}",
                    edit.file
                )));
            }
        }
    }
    let text = text.unwrap_or_default();
    if text.matches(&before).count() != 1 {
        return Err(TestError::new(format!(
            "{} has not exactly once:\n{before}",
            edit.file
        )));
    }
    Ok(text.replacen(&before, &after, 1))
}

/// Compiles and tests the crates that the page edits.
///
/// The build reuses the dependencies in the workspace's target directory. That needs the features
/// of the whole workspace, so it passes `--workspace`, and selects the unit tests of two crates by
/// giving them a test target of the same name. Another version number keeps the copy's artifacts
/// apart from the workspace's. Only its build metadata differs, so that requirements still match.
fn test(sources: &Path, target: &Path) -> TestResult<()> {
    let manifest = fs::read_to_string(sources.join("Cargo.toml"))?;
    let version = concat!("version = \"", env!("CARGO_PKG_VERSION"));
    let manifest = manifest.replacen(version, &format!("{version}+new-kind"), 1);
    fs::write(sources.join("Cargo.toml"), manifest)?;
    for edited in ["manifests", "controllers"] {
        let path = sources.join(edited).join("Cargo.toml");
        let target = "\n[[test]]\nname = \"units\"\npath = \"src/lib.rs\"\n";
        fs::write(&path, fs::read_to_string(&path)? + target)?;
    }
    // Run the tests of the kind tables, the examples and the new controller.
    let filters = ["kinds::", "every_field", "every_example", "milestone"];
    let mut command = cargo();
    // `cargo run` sets these. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_"];
        if prefixes
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            command.env_remove(name);
        }
    }
    let result = command
        .current_dir(sources)
        .args(["test", "--offline", "--workspace", "--test", "units"])
        .arg("--")
        .args(filters)
        .env("CARGO_TARGET_DIR", target)
        .output()?;
    let output = String::from_utf8_lossy(&result.stdout);
    let ran = output.contains("a_milestone_is_reached_when_its_tasks_have_finished ... ok");
    if result.status.success() && ran {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&result.stderr);
    Err(TestError::new(format!("{output}\n{errors}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edits_of_the_page_apply() -> TestResult<()> {
        let edited = edited_files(&host::repository_root())?;
        assert!(edited["manifests/src/kinds.rs"].contains("Milestone"));
        Ok(())
    }
}
