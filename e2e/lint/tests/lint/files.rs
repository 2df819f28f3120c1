//! Checks that every source file is compiled, documented and short.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{is_test, production, read, report, root, sources};

/// Maximum length of a source file, without its tests.
const LINES_MAX: usize = 600;

#[test]
fn every_file_has_a_module_comment() {
    let silent: Vec<_> = sources()
        .into_iter()
        .filter(|path| !read(&root().join(path)).trim_start().starts_with("//!"))
        .map(|path| path.display().to_string())
        .collect();
    report("files without an opening `//!` line", &silent);
}

#[test]
fn every_file_is_part_of_a_crate() {
    let mut declared = BTreeSet::new();
    for path in sources() {
        let text = read(&root().join(&path));
        for named in text.split("#[path = \"").skip(1) {
            let file = named.split('"').next().expect("quote");
            let file = path.with_file_name(file).with_extension("");
            let name = file.file_name().expect("name").to_string_lossy();
            declared.insert((
                file.parent().expect("parent").to_path_buf(),
                name.into_owned(),
            ));
        }
        for line in text.lines().map(str::trim) {
            let line = line
                .trim_start_matches("pub(super) ")
                .trim_start_matches("pub ")
                .trim_start_matches("pub(crate) ");
            if let Some(name) = line.strip_prefix("mod ").and_then(|l| l.strip_suffix(';')) {
                declared.insert((module_dir(&path), name.to_owned()));
            }
        }
    }
    let dead: Vec<_> = sources()
        .into_iter()
        .filter(|path| !is_crate_root(path))
        .filter(|path| {
            let name = path
                .file_stem()
                .expect("stem")
                .to_string_lossy()
                .into_owned();
            let dir = path.parent().expect("parent").to_path_buf();
            !declared.contains(&(dir, name))
        })
        .map(|path| path.display().to_string())
        .collect();
    report("files that no `mod` line declares", &dead);
}

/// Returns the directory of the modules that `path` declares.
fn module_dir(path: &Path) -> PathBuf {
    if is_crate_root(path) {
        path.parent().expect("parent").to_path_buf()
    } else {
        path.with_extension("")
    }
}

fn is_crate_root(path: &Path) -> bool {
    let stem = path.file_stem().expect("stem");
    let dir = path.parent().and_then(Path::file_name).expect("dir");
    stem == "lib"
        || stem == "main"
        || dir == "tests" && path.components().count() == 3
        || dir == "examples"
        || dir == "bin"
}

#[test]
fn files_are_short() {
    let long: Vec<_> = sources()
        .into_iter()
        .filter(|path| !is_test(path))
        .map(|path| {
            (
                production(&read(&root().join(&path)))
                    .trim_end()
                    .lines()
                    .count(),
                path,
            )
        })
        .filter(|(lines, _)| *lines > LINES_MAX)
        .map(|(lines, path)| format!("{}: {lines} lines, at most {LINES_MAX}", path.display()))
        .collect();
    report("files that are too long", &long);
}
