//! The order of folders: in each table a module imports only modules that stand below it, so that a change of the
//! upper ones leaves the lower ones alone, and each can be read without what stands above.
//!
//! A line of a table is a layer, the lowest first. Modules of one layer may import each other as long as no circle
//! forms. Tests are free to import everything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{is_test, production, read, report, root, sources};

/// A folder and the layers of the modules in it. A folder below `src` is named with its path.
type Order = (&'static str, &'static [&'static [&'static str]]);

const ORDERS: &[Order] = &[
    (
        "apiserver/objects/src",
        &[
            &[
                "status", "user", "object", "derived", "running", "octets", "order",
            ],
            &["params", "metadata", "protobuf", "rules", "webhook"],
            &["body", "managed"],
            &["registry", "strategic"],
            &["keys", "selector", "conversion", "discovery"],
            &["served", "openapi"],
        ],
    ),
    (
        "apiserver/client/src",
        &[
            &[
                "clock", "refused", "backoff", "servers", "pin", "proxy", "channel",
            ],
            &["transaction", "follow"],
            &["edge"],
        ],
    ),
    (
        "apiserver/src",
        &[
            &[
                "ambient",
                "ids",
                "rate",
                "fair",
                "heartbeats",
                "figures",
                "members",
                "backup",
                "call",
            ],
            &["pki", "vault", "rbac"],
            &[
                "authn",
                "authorize",
                "audit",
                "impersonation",
                "hub",
                "read",
                "scope",
                "render",
                "world",
            ],
            &["admission", "review"],
            &["write"],
            &["special"],
            &["verbs", "table"],
            &["engine"],
            &["bootstrap", "edge", "reconcilers"],
            &["service"],
        ],
    ),
    (
        "controllers/src",
        &[
            &["model"],
            &["effect", "world", "select"],
            &["event", "ops"],
            &["ledger", "story", "recorder", "outbox", "expiry", "evict"],
            &["fairness", "placement", "budgets"],
            &["queue"],
            &["preempt", "defrag"],
            &["offers"],
            &["explain", "reconcile"],
            &["core"],
            &["sim", "edge"],
        ],
    ),
    (
        "agent/src",
        &[
            &[
                "detect", "options", "room", "homeward", "task", "fetch", "image", "life",
                "network", "gpu", "pressure",
            ],
            &["executor", "volume"],
            &["edge"],
        ],
    ),
    (
        "agent/src/task",
        &[
            &[
                "id", "limits", "program", "stop", "confine", "obstacle", "asked",
            ],
            &["end", "mesos", "pod", "standing"],
            &["run", "seen", "spec"],
            &["crew", "isolate", "status", "recover"],
            &["entry"],
            &["machine"],
        ],
    ),
    (
        "agent/src/executor",
        &[
            &["call", "hold", "letters", "object"],
            &["event"],
            &["turn", "view"],
            &["status"],
            &["guest"],
            &["host"],
            &["hosts"],
        ],
    ),
    (
        "agent/src/edge",
        &[
            &["kernel", "turns"],
            &["files"],
            &[
                "fetch", "process", "server", "image", "life", "network", "volume", "gpu",
                "pressure",
            ],
            &["serve", "executor", "gather"],
            &["inside"],
            &["service"],
        ],
    ),
];

/// An import: in which line, and the path from the root of the crate.
type Import = (usize, Vec<String>);

/// What a file holds: its path from the root of the crate, and its text without tests.
struct Module {
    file: String,
    path: Vec<String>,
    text: String,
}

#[test]
fn imports_run_downward() {
    let mut faults = Vec::new();
    for (dir, layers) in ORDERS {
        let (krate, below) = dir.split_once("/src").expect("a folder in src");
        let below: Vec<&str> = below.split('/').filter(|part| !part.is_empty()).collect();
        faults.extend(judge(&modules(krate), &below, layers));
    }
    report(
        "imports that run upward, or in a circle (e2e/tests/referee/layers.rs)",
        &faults,
    );
}

/// The modules of a crate, without its tests and its binaries.
fn modules(krate: &str) -> Vec<Module> {
    let src = Path::new(krate).join("src");
    let own = sources().into_iter().filter_map(|file| {
        let path = file.strip_prefix(&src).ok()?.with_extension("");
        let path: Vec<String> = path
            .iter()
            .map(|part| part.to_string_lossy().into_owned())
            .collect();
        Some((file, path))
    });
    let mut found: Vec<Module> = own
        .filter(|(file, path)| !is_test(file) && path[0] != "bin" && path[0] != "main")
        .map(|(file, path)| Module {
            text: production(&read(&root().join(&file))).to_owned(),
            path: if path == ["lib"] { Vec::new() } else { path },
            file: file.display().to_string(),
        })
        .collect();
    let tests = declared_for_tests(&found);
    found.retain(|module| !tests.iter().any(|test| module.path.starts_with(test)));
    found
}

/// Modules that are only there for tests: `#[cfg(test)]` stands before their `mod` line.
fn declared_for_tests(modules: &[Module]) -> Vec<Vec<String>> {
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

/// What is wrong with the imports between the modules of a folder.
fn judge(modules: &[Module], dir: &[&str], layers: &[&[&str]]) -> Vec<String> {
    let ranks: BTreeMap<&str, usize> = layers
        .iter()
        .enumerate()
        .flat_map(|(rank, names)| names.iter().map(move |name| (*name, rank)))
        .collect();
    let inside =
        |path: &[String]| path.len() > dir.len() && path.iter().zip(dir).all(|(a, b)| a == b);
    let exported = exports(modules);
    let mut faults = Vec::new();
    let mut level: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for module in modules.iter().filter(|module| inside(&module.path)) {
        let own = module.path[dir.len()].as_str();
        let Some((own, rank)) = ranks.get_key_value(own) else {
            faults.push(format!(
                "{}: say in the table where `{own}` belongs",
                module.file
            ));
            continue;
        };
        seen.insert(*own);
        for (line, path) in imports(&module.text, &module.path) {
            let path = exported
                .get(path.first().map_or("", String::as_str))
                .unwrap_or(&path);
            let target = path.get(dir.len()).filter(|_| inside(path));
            let Some((target, above)) = target.and_then(|name| ranks.get_key_value(name.as_str()))
            else {
                continue;
            };
            if above > rank {
                faults.push(format!(
                    "{}:{line}: `{own}` imports `{target}`, which stands above it",
                    module.file
                ));
            } else if above == rank && target != own {
                level.entry(own).or_default().insert(target);
            }
        }
    }
    let gone = ranks.keys().filter(|name| !seen.contains(*name));
    faults.dedup();
    faults.extend(gone.map(|name| format!("`{name}` is in the table, and no file")));
    faults.extend(circle(&level).map(|names| format!("a circle: {}", names.join(" → "))));
    faults
}

/// Names that the root of a crate hands out for others: `crate::Service` is `crate::edge::Service`.
fn exports(modules: &[Module]) -> BTreeMap<String, Vec<String>> {
    let root = modules.iter().find(|module| module.path.is_empty());
    let all = root.map_or(Vec::new(), |root| imports(&root.text, &[]));
    all.into_iter()
        .filter_map(|(_, path)| Some((path.last()?.clone(), path)))
        .filter(|(_, path)| path.len() > 1)
        .collect()
}

/// A way through modules of one layer that ends where it began.
fn circle<'a>(level: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> Option<Vec<&'a str>> {
    let mut done = BTreeSet::new();
    level
        .keys()
        .find_map(|from| walk(level, &mut vec![*from], &mut done))
}

fn walk<'a>(
    level: &BTreeMap<&'a str, BTreeSet<&'a str>>,
    way: &mut Vec<&'a str>,
    done: &mut BTreeSet<&'a str>,
) -> Option<Vec<&'a str>> {
    let here = *way.last()?;
    for next in level.get(here).into_iter().flatten() {
        if let Some(at) = way.iter().position(|name| name == next) {
            return Some([&way[at..], &[*next]].concat());
        }
        if !done.contains(next) {
            way.push(next);
            if let Some(found) = walk(level, way, done) {
                return Some(found);
            }
            way.pop();
        }
    }
    done.insert(here);
    None
}

/// The paths of the crate itself that a text names, in `use` lines and elsewhere.
fn imports(text: &str, module: &[String]) -> Vec<Import> {
    let code = code_of(text);
    let mut found = Vec::new();
    let mut rest = 0;
    while let Some((at, end)) = next_path(&code, rest) {
        rest = end;
        let line = code[..at].matches('\n').count() + 1;
        for path in spread(&code[at..end]) {
            found.extend(absolute(&path, module).map(|path| (line, path)));
        }
    }
    found
}

/// The next path: the tree of a `use`, or a path that begins with `crate::`, `self::` or `super::`.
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

/// The paths of a tree: `a::{b, c::{self, d}}` is `a::b`, `a::c` and `a::c::d`.
fn spread(tree: &str) -> Vec<Vec<String>> {
    let Some((head, inner)) = tree.split_once('{') else {
        let parts = tree.split(" as ").next().unwrap_or_default().split("::");
        return vec![
            parts
                .map(|part| part.trim().to_owned())
                .filter(|part| !part.is_empty())
                .collect(),
        ];
    };
    let head = spread(head).concat();
    let inner = inner.rsplit_once('}').map_or(inner, |(inner, _)| inner);
    let mut depth = 0;
    let branches = inner.split(|c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let below = branches.flat_map(spread).filter(|path| !path.is_empty());
    below
        .map(|path| [head.as_slice(), &path].concat())
        .collect()
}

/// A path from the root of the crate; none if it is another crate's.
fn absolute(path: &[String], module: &[String]) -> Option<Vec<String>> {
    let first = path.first()?;
    let base = match first.as_str() {
        "crate" => &[],
        "self" => module,
        "super" => &module[..module.len().checked_sub(1)?],
        // In the root of a crate its modules are named without `crate`.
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

/// The text without comments and strings; its lines stay where they are.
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

    /// Modules by their paths: `top/inner`.
    fn tree(files: &[(&str, &str)]) -> Vec<Module> {
        let module = |(path, text): &(&str, &str)| Module {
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

    const LAYERS: &[&[&str]] = &[&["low"], &["left", "right"], &["top"]];

    fn faults(low: &str, left: &str, right: &str) -> Vec<String> {
        let top = "use crate::low;\nuse crate::{left, right::Thing};";
        let files = [
            ("lib", "mod low;\npub use top::Answer;"),
            ("low/inner", low),
            ("left", left),
            ("right", right),
            ("top", top),
        ];
        judge(&tree(&files), &[], LAYERS)
    }

    #[test]
    fn an_upward_import_is_found() {
        let upward = ["low/inner:2: `low` imports `top`, which stands above it"];
        for text in [
            "\nuse crate::top::Thing;",
            "\nuse crate::{low::x, top};",
            "\nuse crate::{\n    low::{self, x},\n    top::{a, b as c},\n};",
            "\nuse super::super::top;",
            "\nfn f() -> crate::top::Thing {}",
            "\nfn f() { let x = \"\"; super::super::top::f() }",
            "\nuse crate::Answer;",
        ] {
            let mut found = faults(text, "", "");
            found.dedup();
            assert_eq!(found, upward, "{text}");
        }
    }

    #[test]
    fn what_is_no_upward_import_is_let_be() {
        for text in [
            "use super::other;\nuse self::below::top;\nuse crate::low::top;",
            "// crate::top\n//! use crate::top;",
            "const TEXT: &str = \"use crate::top;\";",
            "use top::Thing;\nuse std::top;\nuse other::crate_top;",
        ] {
            assert_eq!(
                faults(text, "use crate::low;", "use crate::left::{self, x};"),
                [""; 0],
                "{text}"
            );
        }
    }

    #[test]
    fn a_circle_within_a_layer_is_found() {
        let found = faults("", "use crate::right;", "fn f() { crate::left::f() }");
        assert_eq!(found, ["a circle: left → right → left"]);
    }

    #[test]
    fn the_table_and_the_files_agree() {
        let files = tree(&[("low", ""), ("new", ""), ("left", ""), ("top", "")]);
        let found = judge(&files, &[], LAYERS);
        assert_eq!(
            found,
            [
                "new: say in the table where `new` belongs",
                "`right` is in the table, and no file"
            ]
        );
    }

    #[test]
    fn a_dir_below_has_an_order_of_its_own() {
        let files = tree(&[
            ("edge/a", "use super::b;\nuse crate::top;"),
            ("edge/b", ""),
            ("top", ""),
        ]);
        assert_eq!(judge(&files, &["edge"], &[&["b"], &["a"]]), [""; 0]);
        let found = judge(&files, &["edge"], &[&["a"], &["b"]]);
        assert_eq!(found, ["edge/a:1: `a` imports `b`, which stands above it"]);
    }
}
