//! Checks that the paths in `docs/ARCHITECTURE.md` exist, and that the pure cores are pure.

use super::{is_test, members, production, read, report, root, sources};

const PURE_CORES: &str = "e2e/lint/pure-cores.txt";

/// Code that a pure core must not contain: async, clocks, randomness, files, network, processes.
const IMPURE: &[&str] = &[
    "async fn",
    ".await",
    "tokio::",
    "std::fs",
    "std::net::TcpListener",
    "std::net::TcpStream",
    "std::net::UdpSocket",
    "std::process",
    "std::thread",
    "SystemTime",
    "Instant::now",
    "Timestamp::now",
    "Uuid::new_v4",
    "rand::",
];

/// Returns the paths in backticks on the architecture page.
fn named_in_architecture() -> Vec<String> {
    let page = read(&root().join("docs/ARCHITECTURE.md"));
    let quoted = page.split('`').skip(1).step_by(2);
    let paths = quoted.filter(|q| q.contains('/') && !q.contains(' ') && !q.starts_with('/'));
    paths
        .filter(|q| !q.contains("://") && !q.contains('<'))
        .map(str::to_owned)
        .collect()
}

#[test]
fn what_the_architecture_names_exists() {
    let missing: Vec<_> = named_in_architecture()
        .into_iter()
        .filter(|path| members().iter().any(|m| path.starts_with(&format!("{m}/"))))
        .filter(|path| !root().join(path).exists())
        .collect();
    report("docs/ARCHITECTURE.md names what does not exist", &missing);
}

#[test]
fn cores_are_pure() {
    let mut problems = Vec::new();
    let list = read(&root().join(PURE_CORES));
    let cores: Vec<&str> = list
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    for core in &cores {
        assert!(
            root().join(core).exists(),
            "{PURE_CORES}: {core} does not exist"
        );
    }

    for path in sources() {
        let inside = cores.iter().any(|core| path.starts_with(core));
        let is_edge = path.iter().any(|part| part == "edge" || part == "edge.rs");
        if !inside || is_test(&path) || is_edge {
            continue;
        }
        let text = read(&root().join(&path));
        for (number, line) in production(&text).lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            if let Some(word) = IMPURE.iter().find(|word| mentions(code, word)) {
                problems.push(format!("{}:{}: `{word}`", path.display(), number + 1));
            }
        }
    }
    report("impure code in a pure core", &problems);
}

/// Returns whether the code contains the whole word: `.await` is not in `.awaits_key()`, nor
/// `rand::` in `Operand::JsonBytes`.
fn mentions(code: &str, word: &str) -> bool {
    let in_word = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let next = code[at + word.len()..].chars().next();
        let begins = word.starts_with('.') || !before.is_some_and(in_word);
        begins && (word.ends_with(':') || !next.is_some_and(in_word))
    })
}
