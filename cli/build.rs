//! Passes the commit, the profile and the optimisation level to the compiler, for `stoa --version`.

use std::env;
use std::path::Path;

fn main() {
    // Only packaging sets this. With the commit from git, every commit would compile the CLI again.
    println!("cargo::rerun-if-env-changed=STOA_BUILD_COMMIT");
    let commit = env::var("STOA_BUILD_COMMIT");
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=STOA_COMMIT={commit}");
    println!("cargo::rustc-env=STOA_PROFILE={}", profile());
    let opt_level = env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=STOA_OPT_LEVEL={opt_level}");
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
