//! Checks that the files of a crate can be read one after another, or at most a few together.
//! `imports.rs` says what counts as an import.

use std::path::{Path, PathBuf};

use super::imports::{ImportGraph, circles, import_graph};
use super::{members, report, root};

/// A type and its few users may import each other. More files cannot be kept in mind together.
const CIRCLE_FILES_MAX: usize = 4;

/// The crates in which top-level modules may form a circle, which has the same limit of files. The
/// test fails once an entry is no longer needed.
const WITH_TOP_LEVEL_CIRCLES: &[&str] = &[
    "apiserver/cel",
    "apiserver/mesos-listener",
    "controllers/framework",
    "e2e/harness",
    "e2e/simulation",
    "manifests",
    "manifests/health",
    "store",
];

#[test]
fn circles_of_files_are_small_and_top_level_modules_form_none() {
    let read = |file: &Path| std::fs::read_to_string(root().join(file)).ok();
    let mut problems = Vec::new();
    for member in members() {
        let mut top_level = Vec::new();
        for start in ["src/lib.rs", "src/main.rs"] {
            let graph = import_graph(&PathBuf::from(&member).join(start), read);
            problems.extend(describe_circles(&graph, CIRCLE_FILES_MAX));
            top_level.extend(describe_circles(&between_top_level_modules(&graph), 1));
        }

        if !WITH_TOP_LEVEL_CIRCLES.contains(&member.as_str()) {
            problems.extend(top_level);
        } else if top_level.is_empty() {
            problems.push(format!("remove {member} from WITH_TOP_LEVEL_CIRCLES"));
        }
    }
    report(
        "import circles; move what the modules share into one of its own",
        &problems,
    );
}

/// Merges each top-level module with its submodules, and leaves out the crate root.
fn between_top_level_modules(graph: &ImportGraph) -> ImportGraph {
    let mut merged = ImportGraph::new();
    for (importer, targets) in graph.iter().filter(|(path, _)| !path.is_empty()) {
        let imports = targets
            .iter()
            .map(|(target, place)| (target[..1].to_vec(), place.clone()))
            .filter(|(target, _)| target[0] != importer[0]);
        merged
            .entry(importer[..1].to_vec())
            .or_default()
            .extend(imports);
    }
    merged
}

/// Lists the imports of each circle that has more than `modules_max` modules.
fn describe_circles(graph: &ImportGraph, modules_max: usize) -> Vec<String> {
    let describe = |circle: Vec<_>| {
        let imports: Vec<String> = circle
            .iter()
            .flat_map(|module| &graph[*module])
            .filter(|(target, _)| circle.contains(target))
            .map(|(target, place)| format!("{place} imports `{}`", target.join("::")))
            .collect();
        imports.join(", ")
    };
    circles(graph)
        .into_iter()
        .filter(|circle| circle.len() > modules_max)
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(files: &[(&str, &str)]) -> ImportGraph {
        import_graph(Path::new("lib.rs"), |wanted| {
            let (_, text) = files.iter().find(|(file, _)| Path::new(file) == wanted)?;
            Some((*text).to_owned())
        })
    }

    fn circles_with(inner: &str) -> Vec<String> {
        let graph = graph(&[
            ("lib.rs", "mod low; mod top; pub use top::Reply as Answer;"),
            ("low.rs", "mod inner; use crate::Answer as Borrowed;"),
            ("low/inner.rs", inner),
            ("top.rs", "use crate::low::inner::Item; pub struct Reply;"),
        ]);
        describe_circles(&graph, 1)
    }

    #[test]
    fn every_form_of_import_can_close_a_circle() {
        let expected = "low/inner.rs:2 imports `top`, top.rs:1 imports `low::inner`";
        for text in [
            "\nuse crate::top::Reply;",
            "\npub use crate::top::*;",
            "\nuse crate::{low::x, top};",
            "use crate::{low::{self, x},\n    top::{a, b as c},\n};",
            "\nuse super::super::top;",
            "\nfn f() -> crate::top::Reply {}",
            "\nfn f<'a>() { ('\"', r#\"\"\"#, \"\\\\\"); super::super::top::f() }",
            "\nuse crate::Answer;",
            "\nuse super::Borrowed;",
            "use super::*;\nfn f(answer: Borrowed) {}",
            "#[cfg(test)] mod tests { fn f() {} }\nuse crate::top;",
        ] {
            assert_eq!(circles_with(text), [expected], "{text}");
        }
    }

    #[test]
    fn comments_strings_tests_and_other_crates_close_none() {
        for text in [
            "// crate::top\n//! use crate::top;\n/* crate::top */",
            "const TEXT: &str = \"\nuse crate::top;\";",
            "#[cfg(test)]\nmod tests { use crate::top; }\n#[cfg(test)]\nuse crate::top;",
            "use top::Reply;\nuse std::top;\nuse other::crate_top;",
        ] {
            assert_eq!(circles_with(text), [""; 0], "{text}");
        }
    }

    #[test]
    fn four_files_may_form_a_circle_at_any_depth_and_five_may_not() {
        for (last_imports, count) in [("use super::b;", 0), ("use super::a;", 1)] {
            let graph = graph(&[
                ("lib.rs", "mod edge;"),
                ("edge.rs", "mod a; mod b; mod c; mod d; mod e;"),
                ("edge/a.rs", "use super::b;"),
                ("edge/b.rs", "use super::c;"),
                ("edge/c.rs", "use super::d;"),
                ("edge/d.rs", "use super::e;"),
                ("edge/e.rs", last_imports),
            ]);
            assert_eq!(describe_circles(&graph, CIRCLE_FILES_MAX).len(), count);
            assert!(circles(&between_top_level_modules(&graph)).is_empty());
        }
    }

    #[test]
    fn two_top_level_modules_form_a_circle_through_different_files() {
        let graph = graph(&[
            ("lib.rs", "mod left; mod right;"),
            ("left.rs", "mod inner; use crate::right;"),
            ("left/inner.rs", ""),
            ("right.rs", "use crate::left::inner;"),
        ]);
        assert!(circles(&graph).is_empty());
        assert_eq!(circles(&between_top_level_modules(&graph)).len(), 1);
    }

    #[test]
    fn a_submodule_may_use_what_its_parent_defines() {
        let graph = graph(&[
            ("lib.rs", "mod job;"),
            ("job.rs", "mod step; struct Job; fn run() { step::run() }"),
            ("job/step.rs", "use super::Job;"),
        ]);
        assert!(circles(&graph).is_empty());
    }
}
