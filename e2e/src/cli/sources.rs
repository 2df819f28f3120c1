//! For commands that change a copy of the sources and compile it.

use std::fs;
use std::path::Path;
use std::process::Command;

use stoa_harness::TestResult;

pub(super) fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Copies the crate directories, the top-level files and Cargo's settings, but no build output, other
/// hidden files or cluster data.
pub(super) fn copy_sources(from: &Path, to: &Path) -> TestResult<()> {
    // With other compiler flags, the copy could reuse none of the compiled dependencies.
    copy_filtered(&from.join(".cargo"), &to.join(".cargo"), |_| true)?;
    copy_filtered(from, to, |path| {
        path.is_file() || path.join("Cargo.toml").exists()
    })
}

fn copy_filtered(from: &Path, to: &Path, wanted: fn(&Path) -> bool) -> TestResult<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, path, kind) = (entry.file_name(), entry.path(), entry.file_type()?);
        let is_generated = name == "target" || name == "node_modules";
        if is_generated || name.to_string_lossy().starts_with('.') || !wanted(&path) {
            continue;
        }
        if kind.is_dir() {
            copy_filtered(&path, &to.join(name), |_| true)?;
        } else if kind.is_file() {
            // `fs::copy` would preserve the read-only mode of a read-only checkout.
            fs::write(to.join(name), fs::read(path)?)?;
        }
    }
    Ok(())
}
