//! Checks that the top-level modules of a crate do not import each other in a cycle, so that they can
//! be read one after another. A module includes its submodules. Tests may import anything.
//!
//! The crates that this file names as having a cycle are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{files_below, is_test, members, production, read, report, root};

/// Crates that are known to have a cycle. The test fails once an entry is no longer needed.
const EXEMPT_CRATES: &[&str] = &[
    "apiserver/cel",
    "apiserver/mesos-listener",
    "e2e/harness",
    "e2e/simulation",
    "manifests",
    "controllers/framework",
    "manifests/health",
    "store",
];

/// The line number of an import, and its path from the crate root.
type Import = (usize, Vec<String>);

/// A source file: its module path from the crate root, and its text without tests.
struct SourceModule {
    file: String,
    path: Vec<String>,
    text: String,
}

/// For each module, the modules that it imports, each with the file and line of one such import.
type ImportGraph = BTreeMap<String, BTreeMap<String, String>>;

#[test]
fn modules_form_no_cycle() {
    let mut problems = Vec::new();
    for member in members() {
        let cycle = find_cycle(&import_graph(&modules(&member)));
        if !EXEMPT_CRATES.contains(&member.as_str()) {
            problems.extend(cycle);
        } else if cycle.is_none() {
            problems.push(format!(
                "{member} has no cycle: remove it from EXEMPT_CRATES"
            ));
        }
    }
    report(
        "import cycles; move what the modules share into one of its own",
        &problems,
    );
}

/// Returns the modules of a crate, without its tests and its binaries.
fn modules(krate: &str) -> Vec<SourceModule> {
    let src = Path::new(krate).join("src");
    let files = files_below(&src).into_iter().filter_map(|file| {
        if file.extension()? != "rs" {
            return None;
        }
        let path = file.strip_prefix(&src).ok()?.with_extension("");
        let path: Vec<String> = path
            .iter()
            .map(|part| part.to_string_lossy().into_owned())
            .collect();
        Some((file, path))
    });
    let mut found: Vec<SourceModule> = files
        .filter(|(file, path)| !is_test(file) && path[0] != "bin" && path[0] != "main")
        .map(|(file, path)| SourceModule {
            text: production(&read(&root().join(&file))),
            path: if path == ["lib"] { Vec::new() } else { path },
            file: file.display().to_string(),
        })
        .collect();
    let tests = declared_for_tests(&found);
    found.retain(|module| !tests.iter().any(|test| module.path.starts_with(test)));
    found
}

/// Returns the modules that are declared with `#[cfg(test)]`.
fn declared_for_tests(modules: &[SourceModule]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for module in modules {
        let lines: Vec<&str> = module.text.lines().map(str::trim).collect();
        for pair in lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]") {
            let words = pair[1].trim_end_matches(';').split_whitespace();
            if let Some(name) = words.skip_while(|word| *word != "mod").nth(1) {
                found.push([module.path.as_slice(), &[name.to_owned()]].concat());
            }
        }
    }
    found
}

fn import_graph(modules: &[SourceModule]) -> ImportGraph {
    let exported = exports(modules);
    let mut graph = ImportGraph::new();
    for module in modules {
        let Some(importer) = module.path.first() else {
            continue;
        };
        let targets = graph.entry(importer.clone()).or_default();
        for (line, path) in imports(&module.text, &module.path) {
            let Some(name) = path.first() else { continue };
            let target = exported.get(name).map_or(name, |origin| &origin[0]);
            if target != importer {
                targets.insert(target.clone(), format!("{}:{line}", module.file));
            }
        }
    }
    graph
}

/// Returns the re-exports of the crate root, such as `Service` for `edge::Service`.
fn exports(modules: &[SourceModule]) -> BTreeMap<String, Vec<String>> {
    let root = modules.iter().find(|module| module.path.is_empty());
    let all = root.map_or(Vec::new(), |root| imports(&root.text, &[]));
    all.into_iter()
        .filter_map(|(_, path)| Some((path.last()?.clone(), path)))
        .filter(|(_, path)| path.len() > 1)
        .collect()
}

/// Describes the imports of one cycle, if there is any.
fn find_cycle(graph: &ImportGraph) -> Option<String> {
    let mut done = BTreeSet::new();
    let cycle = graph
        .keys()
        .find_map(|start| walk(graph, &mut vec![start], &mut done))?;
    let steps: Vec<String> = cycle
        .windows(2)
        .map(|pair| format!("{} imports `{}`", graph[pair[0]][pair[1]], pair[1]))
        .collect();
    Some(steps.join(", "))
}

/// Searches depth first from the end of `trail`. No cycle can be reached from a module in `done`.
fn walk<'a>(
    graph: &'a ImportGraph,
    trail: &mut Vec<&'a str>,
    done: &mut BTreeSet<&'a str>,
) -> Option<Vec<&'a str>> {
    let here = *trail.last()?;
    for next in graph.get(here)?.keys().map(String::as_str) {
        if let Some(at) = trail.iter().position(|name| *name == next) {
            return Some([&trail[at..], &[next]].concat());
        }
        if !done.contains(next) {
            trail.push(next);
            if let Some(found) = walk(graph, trail, done) {
                return Some(found);
            }
            trail.pop();
        }
    }
    done.insert(here);
    None
}

/// Returns the paths into the same crate that a text contains, in `use` lines and elsewhere.
fn imports(text: &str, module: &[String]) -> Vec<Import> {
    let code = code_of(text);
    let mut found = Vec::new();
    let mut rest = 0;
    while let Some((at, end)) = next_path(&code, rest) {
        rest = end;
        let line = code[..at].matches('\n').count() + 1;
        for path in expand(&code[at..end]) {
            found.extend(absolute(&path, module).map(|path| (line, path)));
        }
    }
    found
}

/// Finds the next `use` tree, or the next path that starts with `crate::`, `self::` or `super::`.
fn next_path(code: &str, from: usize) -> Option<(usize, usize)> {
    let word = |c: char| c.is_alphanumeric() || c == '_';
    let starts = |at: usize, what: &str| {
        code[at..].starts_with(what)
            && !code[..at].ends_with(|c: char| word(c) || c == ':' || c == '$')
    };
    let at = (from..code.len())
        .filter(|at| code.is_char_boundary(*at))
        .find(|at| {
            ["use ", "crate::", "self::", "super::"]
                .iter()
                .any(|what| starts(*at, what))
        })?;
    if starts(at, "use ") {
        let end = code[at..].find(';').map_or(code.len(), |end| at + end);
        return Some((at + "use ".len(), end));
    }
    let end = code[at..].find(|c: char| !word(c) && c != ':');
    Some((at, end.map_or(code.len(), |end| at + end)))
}

/// Expands a `use` tree: `a::{b, c::{self, d}}` becomes `a::b`, `a::c` and `a::c::d`.
fn expand(tree: &str) -> Vec<Vec<String>> {
    let Some((head, inner)) = tree.split_once('{') else {
        let parts = tree.split(" as ").next().unwrap_or_default().split("::");
        return vec![
            parts
                .map(|part| part.trim().to_owned())
                .filter(|part| !part.is_empty())
                .collect(),
        ];
    };
    let head = expand(head).concat();
    let inner = inner.rsplit_once('}').map_or(inner, |(inner, _)| inner);
    let mut depth = 0;
    let branches = inner.split(|c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let below = branches.flat_map(expand).filter(|path| !path.is_empty());
    below
        .map(|path| [head.as_slice(), &path].concat())
        .collect()
}

/// Resolves a path from the crate root. Returns `None` for a path into another crate.
fn absolute(path: &[String], module: &[String]) -> Option<Vec<String>> {
    let first = path.first()?;
    let base = match first.as_str() {
        "crate" => &[],
        "self" => module,
        "super" => &module[..module.len().checked_sub(1)?],
        // The crate root names its modules without `crate::`.
        _ if module.is_empty() => return Some(path.to_vec()),
        _ => return None,
    };
    let mut whole = base.to_vec();
    for part in path[1..].iter().filter(|part| *part != "self") {
        match part.as_str() {
            "super" => _ = whole.pop(),
            part => whole.push(part.to_owned()),
        }
    }
    Some(whole)
}

/// Removes comments and strings, and keeps the line numbers.
fn code_of(text: &str) -> String {
    let lines = text.lines().map(|line| {
        let mut code = String::new();
        let mut quoted = false;
        let mut before = ' ';
        for c in line.chars() {
            if c == '"' && before != '\\' && before != '\'' {
                quoted = !quoted;
            } else if !quoted {
                code.push(c);
            }
            before = if before == '\\' { ' ' } else { c };
        }
        code.split("//").next().unwrap_or_default().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds modules from paths such as `top/inner`.
    fn tree(files: &[(&str, &str)]) -> Vec<SourceModule> {
        let module = |(path, text): &(&str, &str)| SourceModule {
            file: (*path).to_owned(),
            path: path
                .split('/')
                .filter(|part| *part != "lib")
                .map(str::to_owned)
                .collect(),
            text: (*text).to_owned(),
        };
        files.iter().map(module).collect()
    }

    fn cycle_with(low: &str, left: &str, right: &str) -> Option<String> {
        let top = "use crate::low;\nuse crate::{left, right::Item};";
        let files = [
            ("lib", "mod low;\npub use top::Reply;"),
            ("low/inner", low),
            ("left", left),
            ("right", right),
            ("top", top),
        ];
        find_cycle(&import_graph(&tree(&files)))
    }

    #[test]
    fn every_form_of_import_can_close_a_cycle() {
        let expected = "low/inner:2 imports `top`, top:1 imports `low`";
        for text in [
            "\nuse crate::top::Item;",
            "\nuse crate::{low::x, top};",
            "\nuse crate::{\n    low::{self, x},\n    top::{a, b as c},\n};",
            "\nuse super::super::top;",
            "\nfn f() -> crate::top::Item {}",
            "\nfn f() { let x = \"\"; super::super::top::f() }",
            "\nuse crate::Reply;",
        ] {
            assert_eq!(
                cycle_with(text, "", "").as_deref(),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn other_imports_are_allowed() {
        for text in [
            "use super::other;\nuse self::below::top;\nuse crate::low::top;",
            "// crate::top\n//! use crate::top;",
            "const TEXT: &str = \"use crate::top;\";",
            "use top::Item;\nuse std::top;\nuse other::crate_top;",
        ] {
            assert_eq!(
                cycle_with(text, "use crate::low;", "use crate::left::{self, x};"),
                None,
                "{text}"
            );
        }
    }

    #[test]
    fn a_cycle_of_three_modules_is_found() {
        let found = cycle_with(
            "use crate::left;",
            "use crate::right;",
            "fn f() { crate::low::f() }",
        );
        let expected = "left:1 imports `right`, right:1 imports `low`, low/inner:1 imports `left`";
        assert_eq!(found.as_deref(), Some(expected));
    }

    #[test]
    fn a_new_module_is_checked_without_being_listed() {
        let files = tree(&[("old", "use crate::new;"), ("new", "use crate::old;")]);
        assert!(find_cycle(&import_graph(&files)).is_some());
    }

    #[test]
    fn the_parts_of_one_module_may_import_each_other() {
        let files = tree(&[("edge/a", "use super::b;"), ("edge/b", "use super::a;")]);
        assert_eq!(find_cycle(&import_graph(&files)), None);
    }
}
