//! Passes the commit, the profile and the optimisation level to the compiler, for `stoa --version`.
#![expect(clippy::disallowed_methods, reason = "a build script runs git")]

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    let commit = git(&["rev-parse", "--short=7", "HEAD"]);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=STOA_COMMIT={commit}");
    println!("cargo::rustc-env=STOA_PROFILE={}", profile());
    let opt_level = env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=STOA_OPT_LEVEL={opt_level}");

    println!("cargo::rerun-if-changed=build.rs");
    // The reflog changes whenever HEAD does. Cargo treats a missing file as always changed.
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"]);
    if let Some(reflog) = reflog.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={reflog}");
    }
}

/// Returns the name of the cargo profile. `PROFILE` names only the built-in profile that it
/// inherits from, so the name is taken from `OUT_DIR`, which is `<profile>/build/...`.
fn profile() -> String {
    let out_dir = env::var("OUT_DIR").unwrap_or_default();
    let mut above = Path::new(&out_dir).iter().rev();
    above.find(|part| *part == "build");
    match above.next().and_then(|name| name.to_str()) {
        Some("debug") => "dev".to_owned(),
        name => name.unwrap_or("unknown").to_owned(),
    }
}

/// Returns the output of git, or `None` without git or outside a repository.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
