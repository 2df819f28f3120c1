//! Checks the layers of modules: a module imports only from its own layer and lower ones, so that
//! it can be read and changed without the modules above it.
//!
//! Each row of a table is a layer, lowest first. Modules of one layer may import each other unless
//! that forms a cycle. Tests may import anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{is_test, production, read, report, root, sources};

/// A directory and the layers of its modules.
type LayerTable = (&'static str, &'static [&'static [&'static str]]);

const TABLES: &[LayerTable] = &[
    (
        "store/src/edge",
        &[
            &["engine", "files", "frame", "metrics", "options"],
            &["alarm_state", "awaited", "condition", "confirmations"],
            &["fast_path", "holds", "idle_poll", "watermark"],
            &["consensus", "identity", "link", "outbox"],
            &["published", "state", "wal"],
            &["log", "peer_records", "peers", "transfer"],
            &["network", "queues", "reserve", "checkpoint"],
            &["core", "state_machine"],
            &["data_dir", "gauges", "member_list", "names"],
            &["alarm", "checkpoints", "handover", "low_disk"],
            &["follower_commit", "leader_watch", "peer_ping"],
            &["propose", "reads", "retry"],
            &["formation", "membership", "membership_check"],
            &["backup", "server", "service"],
            &["start"],
            &["handle"],
        ],
    ),
    (
        "cli/src",
        &[
            &["ambient", "build_info", "exit", "heap", "quote", "stdio"],
            &["effect", "final_state", "header", "name", "text_diff"],
            &[
                "atomic_file",
                "data_owner",
                "local_dirs",
                "output",
                "prompt",
                "systemd",
            ],
            &["config", "kubeconfig", "runtime"],
            &["cluster", "source", "connect", "kinds"],
            &["follow", "resume", "progress", "target"],
            &["selection", "wait"],
            &["apply"],
            &["command", "server", "agent"],
            &["up", "doctor"],
            &["args", "help", "kubectl"],
            &["dispatch"],
        ],
    ),
    (
        "apiserver/objects/src",
        &[
            &[
                "status",
                "user",
                "object",
                "derived",
                "task_subresources",
                "byte_fields",
                "order",
                "partial",
            ],
            &["params", "metadata", "protobuf", "rules", "webhook"],
            &["body", "managed"],
            &["registry", "strategic"],
            &["keys", "selector", "conversion", "discovery"],
            &["served", "openapi"],
        ],
    ),
    (
        "manifests/client/src",
        &[
            &[
                "clock", "error", "backoff", "servers", "pin", "proxy", "channel",
            ],
            &["transaction", "list_watch", "rate_limit", "kubeconfig"],
            &["path", "raw_objects", "reflector", "index", "recorder"],
            &["list_decoder"],
            &["edge"],
        ],
    ),
    (
        "apiserver/registry/src",
        &[
            &[
                "ids",
                "launches",
                "service_ranges",
                "duration",
                "csr_pem",
                "task_fields",
                "event_fields",
                "draft",
                "vault",
                "rbac",
            ],
            &["authorize", "read", "staged_txn"],
            &["admission"],
            &["write"],
            &["kinds"],
            &["plugins"],
            &["verbs"],
            &["apply_order"],
        ],
    ),
    (
        "apiserver/src",
        &[
            &[
                "ambient",
                "fair",
                "heartbeats",
                "leader_contact",
                "cluster_counts",
                "controller_progress",
                "members",
                "load_balancer",
                "log_tails",
                "call",
                "object_index",
            ],
            &["pki", "flow_control"],
            &["authn", "audit", "impersonation", "hub", "scope", "render"],
            &["review", "backup"],
            &["table"],
            &["engine", "view", "overview"],
            &["leader_api", "memory_server"],
            &["bootstrap", "edge", "reconcilers"],
            &["service"],
        ],
    ),
    (
        "apiserver/mesos/src",
        &[
            &["scheduler", "storage", "zk"],
            &["context"],
            &["auth"],
            &["operator"],
            &["edge"],
        ],
    ),
    (
        "controllers/src",
        &[
            &["model"],
            &["write_operation"],
            &["effect", "object_cache", "select"],
            &["event", "txn"],
            &[
                "ledger",
                "task_events",
                "recorder",
                "outbox",
                "expiry",
                "evict",
                "recovery",
                "spending",
            ],
            &["fairness", "placement", "budgets"],
            &["queue"],
            &["soft_holds", "tracked_offers"],
            &["preempt", "defrag"],
            &["demand"],
            &["allocator"],
            &["agent_groups"],
            &["explain", "reconcile"],
            &["core"],
            &["edge"],
        ],
    ),
    (
        "agent/src",
        &[
            &[
                "options",
                "failback",
                "takeover",
                "task",
                "probe",
                "gpu",
                "pressure",
                "cpu_average",
                "idle_cpus",
                "metrics_page",
                "pod_stats",
            ],
            &[
                "executor",
                "volume",
                "lifecycle",
                "finding",
                "device_plugin",
            ],
            &["edge"],
        ],
    ),
    (
        "agent/runtime/src",
        &[
            &[
                "id",
                "limits",
                "program",
                "stop",
                "confine",
                "start_blocker",
                "host_problem",
                "requests",
                "bandwidth",
                "detect",
                "disk_space",
            ],
            &["exit", "container_spec"],
            &["disk_state", "spec"],
            &["process_set", "isolate"],
            &["edge"],
        ],
    ),
    (
        "agent/runtime/src/edge",
        &[&["kernel", "keyed_mutex"], &["files"], &["process"]],
    ),
    (
        "agent/src/task",
        &[
            &["mesos", "containers_report"],
            &["run", "observed"],
            &["status", "recover"],
            &["run_entry"],
            &["task_manager"],
        ],
    ),
    (
        "agent/src/executor",
        &[
            &["call", "write_backoff", "messages", "object"],
            &["event", "limits"],
            &["context", "view"],
            &["status"],
            &["executor_task"],
            &["instance"],
            &["manager"],
        ],
    ),
    (
        "agent/src/edge",
        &[
            &["event_writer", "kubelet_dirs", "standby", "device_records"],
            &["sync"],
            &["probe", "volume", "gpu", "pressure"],
            &["service_network", "device_plugins", "disk_monitor"],
            &["http", "executor", "prepare"],
            &["streaming", "lifecycle"],
            &["mesos_api", "shutdown"],
            &["runner"],
            &["reset", "doctor", "standby_process"],
        ],
    ),
];

/// The line number of an import, and its path from the crate root.
type Import = (usize, Vec<String>);

/// A source file: its module path from the crate root, and its text without tests.
struct SourceModule {
    file: String,
    path: Vec<String>,
    text: String,
}

#[test]
fn imports_run_downward() {
    let mut problems = Vec::new();
    for (dir, layers) in TABLES {
        let (krate, below) = dir.split_once("/src").expect("a dir in src");
        let below: Vec<&str> = below.split('/').filter(|part| !part.is_empty()).collect();
        problems.extend(violations(&modules(krate), &below, layers));
    }
    report(
        "imports from a higher layer, or import cycles (e2e/lint/tests/lint/layers.rs)",
        &problems,
    );
}

/// Returns the modules of a crate, without its tests and its binaries.
fn modules(krate: &str) -> Vec<SourceModule> {
    let src = Path::new(krate).join("src");
    let own = sources().into_iter().filter_map(|file| {
        let path = file.strip_prefix(&src).ok()?.with_extension("");
        let path: Vec<String> = path
            .iter()
            .map(|part| part.to_string_lossy().into_owned())
            .collect();
        Some((file, path))
    });
    let mut found: Vec<SourceModule> = own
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

/// Returns the violations among the modules of a directory.
fn violations(modules: &[SourceModule], dir: &[&str], layers: &[&[&str]]) -> Vec<String> {
    let ranks: BTreeMap<&str, usize> = layers
        .iter()
        .enumerate()
        .flat_map(|(rank, names)| names.iter().map(move |name| (*name, rank)))
        .collect();
    let inside =
        |path: &[String]| path.len() > dir.len() && path.iter().zip(dir).all(|(a, b)| a == b);
    let exported = exports(modules);
    let mut problems = Vec::new();
    let mut level: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for module in modules.iter().filter(|module| inside(&module.path)) {
        let own = module.path[dir.len()].as_str();
        let Some((own, rank)) = ranks.get_key_value(own) else {
            problems.push(format!("{}: add `{own}` to the table", module.file));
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
                problems.push(format!(
                    "{}:{line}: `{own}` imports `{target}`, which is in a higher layer",
                    module.file
                ));
            } else if above == rank && target != own {
                level.entry(own).or_default().insert(target);
            }
        }
    }
    let gone = ranks.keys().filter(|name| !seen.contains(*name));
    problems.dedup();
    problems.extend(gone.map(|name| format!("`{name}` is in the table but does not exist")));
    problems.extend(cycle(&level).map(|names| format!("a cycle: {}", names.join(" → "))));
    problems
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

/// Finds an import cycle among the modules of one layer.
fn cycle<'a>(level: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> Option<Vec<&'a str>> {
    let mut done = BTreeSet::new();
    level
        .keys()
        .find_map(|from| walk(level, &mut vec![*from], &mut done))
}

fn walk<'a>(
    level: &BTreeMap<&'a str, BTreeSet<&'a str>>,
    trail: &mut Vec<&'a str>,
    done: &mut BTreeSet<&'a str>,
) -> Option<Vec<&'a str>> {
    let here = *trail.last()?;
    for next in level.get(here).into_iter().flatten() {
        if let Some(at) = trail.iter().position(|name| name == next) {
            return Some([&trail[at..], &[*next]].concat());
        }
        if !done.contains(next) {
            trail.push(next);
            if let Some(found) = walk(level, trail, done) {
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

    const LAYERS: &[&[&str]] = &[&["low"], &["left", "right"], &["top"]];

    fn problems(low: &str, left: &str, right: &str) -> Vec<String> {
        let top = "use crate::low;\nuse crate::{left, right::Item};";
        let files = [
            ("lib", "mod low;\npub use top::Reply;"),
            ("low/inner", low),
            ("left", left),
            ("right", right),
            ("top", top),
        ];
        violations(&tree(&files), &[], LAYERS)
    }

    #[test]
    fn an_upward_import_is_found() {
        let upward = ["low/inner:2: `low` imports `top`, which is in a higher layer"];
        for text in [
            "\nuse crate::top::Item;",
            "\nuse crate::{low::x, top};",
            "\nuse crate::{\n    low::{self, x},\n    top::{a, b as c},\n};",
            "\nuse super::super::top;",
            "\nfn f() -> crate::top::Item {}",
            "\nfn f() { let x = \"\"; super::super::top::f() }",
            "\nuse crate::Reply;",
        ] {
            let mut found = problems(text, "", "");
            found.dedup();
            assert_eq!(found, upward, "{text}");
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
                problems(text, "use crate::low;", "use crate::left::{self, x};"),
                [""; 0],
                "{text}"
            );
        }
    }

    #[test]
    fn a_cycle_within_a_layer_is_found() {
        let found = problems("", "use crate::right;", "fn f() { crate::left::f() }");
        assert_eq!(found, ["a cycle: left → right → left"]);
    }

    #[test]
    fn the_table_and_the_files_agree() {
        let files = tree(&[("low", ""), ("new", ""), ("left", ""), ("top", "")]);
        let found = violations(&files, &[], LAYERS);
        assert_eq!(
            found,
            [
                "new: add `new` to the table",
                "`right` is in the table but does not exist"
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
        assert_eq!(violations(&files, &["edge"], &[&["b"], &["a"]]), [""; 0]);
        let found = violations(&files, &["edge"], &[&["a"], &["b"]]);
        assert_eq!(
            found,
            ["edge/a:1: `a` imports `b`, which is in a higher layer"]
        );
    }
}
