//! Checks the dependencies between the top-level directories, and that `use` lines show them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{is_test, members, read, report, root, sources};

const CLIENT: &str = "apiserver/client";
const LOG_THROTTLE: &str = "store/log-throttle";

/// The directories whose crates each top-level directory may link, besides its own. Tests may link
/// any, and so may `e2e`.
const MAY_LINK: &[(&str, &[&str])] = &[
    ("manifests", &[]),
    ("store", &[]),
    ("apiserver", &["manifests", "store"]),
    ("controllers", &["manifests", CLIENT, LOG_THROTTLE]),
    (
        "agent",
        &[
            "manifests",
            CLIENT,
            "apiserver/mesos-listener",
            LOG_THROTTLE,
        ],
    ),
    (
        "cli",
        &[
            "manifests",
            "apiserver",
            "controllers",
            "agent",
            LOG_THROTTLE,
        ],
    ),
];

/// The packages that only the listed crates of the product may link. All others reach stored objects
/// through the API, even inside `apiserver`.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("openraft", &["stoa-store"]),
    ("sled", &["stoa-usage-history"]),
    ("clap", &["stoa"]),
    (
        "stoa-store",
        &["stoa-objects", "stoa-registry", "stoa-apiserver"],
    ),
    ("stoa-objects", &["stoa-registry", "stoa-apiserver", "stoa"]),
    ("stoa-registry", &["stoa-apiserver"]),
    ("stoa-apiserver", &["stoa"]),
];

/// The only re-exports of the store. These types are in the signatures that `apiserver` offers to `cli`.
const STORE_REEXPORTS: &[&str] = &[
    "pub use stoa_store::backup::{BackupSummary, RecoverError, SurvivingMember};",
    "pub use stoa_store::{KeyChange, SplitSide};",
];

/// The package without code that gives all tests the same features of each library.
const TEST_DEPENDENCIES: &str = "e2e/test-dependencies";

/// A package name and the keys of its `[dependencies]` and `[dev-dependencies]`.
struct CrateManifest {
    name: String,
    dependencies: BTreeSet<String>,
    dev_dependencies: BTreeSet<String>,
}

fn package(member: &str) -> CrateManifest {
    let text = read(&root().join(member).join("Cargo.toml"));
    let mut package = CrateManifest {
        name: String::new(),
        dependencies: BTreeSet::new(),
        dev_dependencies: BTreeSet::new(),
    };
    let mut section = "";
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if let Some((key, value)) = line.split_once('=') {
            let key = key.trim().split('.').next().unwrap_or_default().to_owned();
            match section {
                "[package]" if key == "name" => {
                    value.trim().trim_matches('"').clone_into(&mut package.name);
                }
                "[dependencies]" => _ = package.dependencies.insert(key),
                "[dev-dependencies]" => _ = package.dev_dependencies.insert(key),
                // Such as `[target.'cfg(unix)'.dependencies]`.
                _ if section.ends_with(".dependencies]") && key.starts_with("stoa") => {
                    package.dependencies.insert(key);
                }
                _ => {}
            }
        }
    }
    package
}

/// Maps the workspace's dependency keys of our crates to their directories.
fn our_crates() -> BTreeMap<String, String> {
    let manifest = read(&root().join("Cargo.toml"));
    let entry = |line: &str| {
        let (key, rest) = line.split_once(" = { path = \"")?;
        Some((key.to_owned(), rest.split('"').next()?.to_owned()))
    };
    manifest.lines().filter_map(entry).collect()
}

#[test]
fn crates_link_only_what_the_design_allows() {
    let ours = our_crates();
    let mut problems = Vec::new();
    for member in members() {
        let top = member.split('/').next().expect("a directory");
        if top == "e2e" {
            continue;
        }
        let (_, allowed) = MAY_LINK
            .iter()
            .find(|(directory, _)| *directory == top)
            .unwrap_or_else(|| panic!("{top} is new: add it to MAY_LINK"));

        let package = package(&member);
        for key in &package.dependencies {
            if let Some(directory) = ours.get(key).map(Path::new)
                && !directory.starts_with(top)
                && !allowed.iter().any(|other| directory.starts_with(other))
            {
                problems.push(format!("{member} may not link {key}"));
            }
            if let Some((_, owners)) = RESTRICTED.iter().find(|(name, _)| name == key)
                && !owners.contains(&package.name.as_str())
            {
                problems.push(format!("{member} may not link {key}: {owners:?} do"));
            }
        }
    }
    report("dependencies that this file does not allow", &problems);
}

#[test]
fn use_lines_show_every_dependency() {
    let mut problems = Vec::new();
    for (key, directory) in our_crates() {
        let package = package(&directory);
        let manifest = read(&root().join(&directory).join("Cargo.toml"));
        if package.name != key || manifest.contains("[lib]\nname") {
            problems.push(format!(
                "{directory} is not imported under its package's name"
            ));
        }
    }

    for path in sources().iter().filter(|path| !is_test(path)) {
        for line in read(&root().join(path)).lines().map(str::trim) {
            let passes_on_store =
                line.starts_with("pub use stoa_store") && !STORE_REEXPORTS.contains(&line);
            if passes_on_store || hides_a_crate(line) {
                problems.push(format!("{}: {line}", path.display()));
            }
        }
    }
    report("imports that a reader cannot find", &problems);
}

/// Whether a line renames or re-exports one of our crates, or compiles a file of another directory.
fn hides_a_crate(line: &str) -> bool {
    match line.split(' ').collect::<Vec<_>>()[..] {
        [.., "use" | "crate", name, "as", _] | ["pub", "use", name] => {
            name.starts_with("stoa_") && !name.contains("::")
        }
        ["#[path", "=", file] => file.contains("../") && !file.contains("/tests/"),
        _ => false,
    }
}

#[test]
fn aliases_of_crates_are_recognised() {
    for (line, is_hidden) in [
        ("use stoa_store as store;", true),
        ("extern crate stoa_store as store;", true),
        ("pub use stoa_store;", true),
        ("#[path = \"../../store/src/state.rs\"]", true),
        ("use stoa_store::KvItem as Item;", false),
        ("extern crate self as stoa_store;", false),
    ] {
        assert_eq!(hides_a_crate(line), is_hidden, "{line}");
    }
}

#[test]
fn every_crate_is_in_a_tier() {
    let tested: BTreeSet<_> = members()
        .iter()
        .map(|member| package(member).name)
        .collect();
    let crates = our_crates().into_keys();
    let untested: Vec<_> = crates.filter(|name| !tested.contains(name)).collect();
    report("crates that `default-members` lacks", &untested);
}

#[test]
fn all_tests_use_one_build_of_each_library() {
    let ours = our_crates();
    let shared = package(TEST_DEPENDENCIES).dependencies;
    let mut problems = Vec::new();
    for member in members()
        .iter()
        .filter(|member| *member != TEST_DEPENDENCIES)
    {
        let package = package(member);
        let used = &package.dependencies | &package.dev_dependencies;
        if !used.is_empty() && !used.contains("stoa-test-dependencies") {
            problems.push(format!("{member} lacks `stoa-test-dependencies`"));
        }
        let missing = used.difference(&shared);
        for key in missing.filter(|key| !ours.contains_key(*key)) {
            problems.push(format!("{TEST_DEPENDENCIES} lacks {key}"));
        }
    }
    report("`cargo test -p` would compile libraries again", &problems);
}
