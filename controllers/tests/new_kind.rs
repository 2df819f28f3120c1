//! Applies the steps of `docs/develop/adding-a-kind.md` to a copy of the sources, and runs the
//! tests of the affected crates.
#![expect(
    clippy::disallowed_methods,
    reason = "the sources are compiled by cargo, which is another process"
)]

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Failed, Trial};

/// Upper bounds on edits and files that the page promises.
const EDITS_MAX: usize = 8;
const FILES_MAX: usize = 6;

fn main() -> ExitCode {
    let name = "the_page_about_new_kinds_adds_one";
    let trial = match Command::new(cargo()).arg("--version").output() {
        Ok(result) if result.status.success() => Trial::test(name, add_kind),
        Ok(_) | Err(_) => {
            let why = "cargo cannot be called here";
            let name = format!("{name} SKIPPED: {why}");
            Trial::test(name, move || Err(why.into())).with_ignored_flag(true)
        }
    };
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit_code()
}

fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// One code block of the page.
#[derive(Debug)]
struct DocEdit {
    /// The file named by the preceding heading.
    file: String,
    /// `diff`, or the language of a new file.
    language: String,
    text: String,
}

fn add_kind() -> Result<(), Failed> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/develop/adding-a-kind.md"))?;
    let edits = edits(&page)?;
    let files: BTreeSet<&str> = edits.iter().map(|edit| &*edit.file).collect();
    if edits.len() > EDITS_MAX || files.len() > FILES_MAX {
        let found = format!("{} edits in {} files", edits.len(), files.len());
        return Err(format!("{found}: at most {EDITS_MAX} in {FILES_MAX}").into());
    }
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("new-kind");
    fs::create_dir_all(&dir)?;
    // Take a lock: several test runs, even from other clones, may share a target directory.
    let lock = fs::File::create(dir.join("lock"))?;
    lock.lock()?;
    let copy = dir.join("sources");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    copy_sources(&root, &copy, |path| {
        path.is_file() || path.join("Cargo.toml").exists()
    })?;
    for edit in &edits {
        apply(edit, &copy)?;
    }
    let outcome = test(&copy);
    fs::remove_dir_all(&copy)?;
    outcome
}

/// Returns the page's code blocks, each with the file from the last heading that names one.
fn edits(page: &str) -> Result<Vec<DocEdit>, Failed> {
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
            let file: &String = file.as_ref().ok_or("a block before any file was named")?;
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

/// Recursively copies the `wanted` files and directories. At the top level only crate directories
/// are wanted, since cluster data or build output may sit next to them under any name. Git's own
/// data is skipped.
fn copy_sources(from: &Path, to: &Path, wanted: fn(&Path) -> bool) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, from) = (entry.file_name(), entry.path());
        let is_generated = name == "target" || name == "node_modules";
        if is_generated || name.to_string_lossy().starts_with('.') || !wanted(&from) {
            continue;
        }
        let to = to.join(name);
        if entry.file_type()?.is_dir() {
            copy_sources(&from, &to, |_| true)?;
        } else if entry.file_type()?.is_file() {
            // Not `fs::copy`, which would keep the permissions of a read-only checkout.
            fs::write(to, fs::read(from)?)?;
        }
    }
    Ok(())
}

fn apply(edit: &DocEdit, copy: &Path) -> Result<(), Failed> {
    let path = copy.join(&edit.file);
    if edit.language != "diff" {
        if path.exists() {
            return Err(format!("{} is there already", edit.file).into());
        }
        return Ok(fs::write(path, &edit.text)?);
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
            _ => return Err(format!("{}: neither ' ' nor '+': {line}", edit.file).into()),
        }
    }
    let text = fs::read_to_string(&path)?;
    if text.matches(&before).count() != 1 {
        return Err(format!("{} has not exactly once:\n{before}", edit.file).into());
    }
    Ok(fs::write(&path, text.replacen(&before, &after, 1))?)
}

/// Compiles and tests the crates that the page edits.
///
/// The build reuses the dependencies in the workspace's target directory. That needs the features
/// of the whole workspace, so it passes `--workspace`, and selects the unit tests of two crates by
/// giving them a test target of the same name. Another version number keeps the copy's artifacts
/// apart from the workspace's.
fn test(sources: &Path) -> Result<(), Failed> {
    let manifest = fs::read_to_string(sources.join("Cargo.toml"))?;
    let version = concat!("version = \"", env!("CARGO_PKG_VERSION"));
    let manifest = manifest.replacen(version, &format!("{version}-new-kind"), 1);
    fs::write(sources.join("Cargo.toml"), manifest)?;
    for edited in ["manifests", "controllers"] {
        let path = sources.join(edited).join("Cargo.toml");
        let target = "\n[[test]]\nname = \"units\"\npath = \"src/lib.rs\"\n";
        fs::write(&path, fs::read_to_string(&path)? + target)?;
    }
    // Run the tests of the kind tables, the examples and the new controller.
    let filters = ["kinds::", "every_field", "every_example", "milestone"];
    let mut command = Command::new(cargo());
    // Cargo sets these for this test. Build scripts that watch them would run again.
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
        .env(
            "CARGO_TARGET_DIR",
            Path::new(env!("CARGO_TARGET_TMPDIR"))
                .parent()
                .ok_or("no target directory")?,
        )
        .output()?;
    let output = String::from_utf8_lossy(&result.stdout);
    let ran = output.contains("a_milestone_is_reached_when_its_tasks_have_finished ... ok");
    if result.status.success() && ran {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&result.stderr);
    Err(format!("{output}\n{errors}").into())
}
