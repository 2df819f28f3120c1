//! Rejects retired words in file names, code and documentation, and type names with two meanings.
//!
//! The project uses the terms of Kubernetes, Mesos, Linux and Raft. Retired words that also have an
//! ordinary meaning (line, check, member, pause) cannot be checked here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{files_below, members, read, report, root, sources};

/// Retired words, and what to write instead. Plurals in `s` are implied.
const RETIRED: &[(&str, &str)] = &[
    ("anew", "again"),
    (
        "answer answered answering unanswered",
        "response, respond, return",
    ),
    ("ask asked asker asking", "request"),
    ("authority authorities", "CA"),
    ("cable", "veth"),
    ("chore", "queued write"),
    ("crew guest", "process, container"),
    ("custody papers", "certificate rotation, credential files"),
    (
        "deal hunt pledge pledged",
        "candidate, victim search, nomination",
    ),
    ("desk desktop office", "context, state"),
    ("door", "listener"),
    ("fate", "outcome"),
    ("figure", "metric, benchmark result"),
    ("flights seat seated", "binding, lease, permit"),
    ("folder", "directory"),
    ("gather gathered gathering", "prepare, provision"),
    ("happening news", "event"),
    (
        "haste pulse steward vigil",
        "fast path, peer ping, membership controller, leader watch",
    ),
    ("homeward purse taste", "failback, pool choice, scoring"),
    ("lasting", "log throttle"),
    ("machine", "host, agent"),
    ("nursery", "fork server"),
    ("ordeal", "fault test"),
    ("patience", "timeout"),
    ("processor", "CPU"),
    ("referee", "repository lint"),
    ("rights", "permissions"),
    ("room", "capacity, disk space"),
    ("scene", "fixture, probe state"),
    ("shelf shelves", "cache, index, store"),
    ("tape", "tar"),
    ("tell telling told", "send, report, notify"),
    ("tend tended tending", "reconcile"),
    ("thing", "object"),
    ("warden warrant", "re-authorisation"),
    ("wish wishes", "request"),
];

/// Retired pairs of words, and what to write instead.
const RETIRED_PAIRS: &[(&str, &str)] = &[
    ("control group", "cgroup"),
    ("ended well", "succeeded"),
    ("for good", "permanently"),
    ("look inside", "exec, attach, port-forward"),
    ("second generation", "cgroup v2"),
];

/// Pairs of words that are standard terms, although one of the words is retired.
const STANDARD_PAIRS: &[&str] = &[
    "certificate authority",
    "state machine",
    "virtual machine",
    "machine id",
    "machine event",
    "authority key",
    "scm right",
];

/// Spellings that are released, stored or defined by a protocol. They are allowed everywhere.
const RELEASED: &[&str] = &[
    "--doors",
    "--machines",
    "--nursery",
    "/authorities",
    "/authority/",
    "/machine/",
    ":authority",
    "ASKS FOR",
    "AuthorityChange",
    "CONTROL_GROUP",
    ".authority(",
    ".answer(",
    ".is_answer(",
    "AnswerBuilder",
    "uri::Authority",
    "MachineOutOfMemory",
    "StoaAuthorityExpires",
    "gathered.json",
    "machine_cpu_cores",
    "machine_memory_bytes",
    "machine_meta",
    "stoa-e2e machines",
];

/// Files that may use one retired word: a flag, route or stored name, or a term of a protocol.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("agent/src/edge/executor/journal.rs", "guest"),
    ("agent/src/edge/sync/identity.rs", "authority"),
    ("apiserver/http2/", "authority"),
    (
        "apiserver/mesos/src/operator/change/maintenance.rs",
        "machine",
    ),
    ("apiserver/mesos/src/operator/tests/changes.rs", "machine"),
    (
        "apiserver/src/edge/auth/cert_rotation/record.rs",
        "authorities",
    ),
    ("apiserver/src/edge/handlers/stoa_routes.rs", "authorities"),
    ("cli/src/command/simulate.rs", "machine"),
    ("docs/use/simulate.md", "told"),
    ("e2e/bench/src/api/http2_client/headers.rs", "authority"),
    ("e2e/src/", "machine"),
    ("e2e/src/cli/bench_api.rs", "door"),
    ("e2e/tests/store/multi_host.rs", "machine"),
    // It removes this word from the name of the CPU model.
    ("e2e/trials/results.toml", "processor"),
];

/// Type names that every module may use for its own instance of the same concept.
const GENERIC_TYPES: &[&str] = &[
    "Args", "Effect", "Error", "Event", "Handle", "Inner", "Options", "Service",
];

/// Splits text into lower-case words, also at `_` and within `CamelCase`.
fn words(text: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for c in text.chars() {
        if c.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if c.is_ascii_alphabetic() {
            c.to_ascii_lowercase()
        } else {
            ' '
        });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

fn retired_words() -> BTreeMap<&'static str, &'static str> {
    let singles = RETIRED
        .iter()
        .flat_map(|(words, instead)| words.split(' ').map(move |word| (word, *instead)));
    singles.chain(RETIRED_PAIRS.iter().copied()).collect()
}

/// Returns the retired words in one line.
fn retired_in(line: &str, retired: &BTreeMap<&'static str, &str>) -> Vec<&'static str> {
    // This attribute is how a renamed field keeps its stored name.
    if line.trim_start().starts_with("#[serde(rename = ") {
        return Vec::new();
    }
    let line = RELEASED.iter().fold(line.to_owned(), |line, spelling| {
        line.replace(spelling, " x ")
    });
    let words = words(&line);
    let pair = |at: usize| {
        words
            .get(at..at + 2)
            .map(|pair| pair.join(" "))
            .unwrap_or_default()
    };
    let is_standard = |at: usize| STANDARD_PAIRS.contains(&pair(at).trim_end_matches('s'));
    let lookup = |word: &str| {
        let entry = retired.get_key_value(word);
        entry
            .or_else(|| retired.get_key_value(word.strip_suffix('s')?))
            .map(|(word, _)| *word)
    };
    let find = |at: usize| {
        let found = lookup(&words[at]).or_else(|| lookup(&pair(at)))?;
        (!is_standard(at) && !is_standard(at.saturating_sub(1))).then_some(found)
    };
    (0..words.len()).filter_map(find).collect()
}

/// Returns the files that people read: code, documentation, examples, scripts and test sessions.
fn text_files() -> BTreeSet<PathBuf> {
    let dirs = members().into_iter().chain(["docs".to_owned()]);
    let files = dirs.flat_map(|dir| files_below(Path::new(&dir)));
    let is_text = |path: &PathBuf| {
        let extension = path.extension().and_then(|e| e.to_str());
        matches!(
            extension,
            Some("md" | "py" | "rs" | "session" | "sh" | "toml" | "yaml")
        )
    };
    let is_ours = |path: &PathBuf| {
        !path.ends_with("lint/vocabulary.rs")
            && !path.iter().any(|part| part == "target" || part == "corpus")
    };
    files
        .filter(is_text)
        .filter(is_ours)
        .chain(["README.md".into(), "Cargo.toml".into()])
        .collect()
}

#[test]
fn retired_words_are_not_used() {
    let retired = retired_words();
    let mut unused: BTreeSet<_> = EXCEPTIONS.iter().collect();
    let mut problems = Vec::new();
    for path in text_files() {
        let (name, text) = (path.display().to_string(), read(&root().join(&path)));
        // Line 0 is the file name.
        for (number, line) in [name.as_str()].into_iter().chain(text.lines()).enumerate() {
            for word in retired_in(line, &retired) {
                let applies =
                    |(file, allowed): &&(&str, &str)| name.starts_with(file) && word == *allowed;
                match EXCEPTIONS.iter().find(applies) {
                    Some(exception) => _ = unused.remove(exception),
                    None => problems.push(format!(
                        "{name}:{number}: `{word}`; write {}",
                        retired[word]
                    )),
                }
            }
        }
    }
    problems.extend(
        unused
            .iter()
            .map(|exception| format!("unused exception {exception:?}")),
    );
    report("retired words", &problems);
}

#[test]
fn retired_words_are_found_in_every_case_style() {
    let retired = retired_words();
    for (line, expected) in [
        ("struct OpenDesk;", &["desk"][..]),
        (
            "const FOLDERS_MAX: u8 = 1; // of the machine",
            &["folder", "machine"],
        ),
        ("\"its control groups\"", &["control group"]),
        (
            "a StateMachine, two tasks, the mask, MachineOutOfMemory",
            &[],
        ),
    ] {
        assert_eq!(retired_in(line, &retired), expected, "{line}");
    }
}

/// Returns the name of the struct, enum or trait that a line defines at the top level of its file.
fn defined_type(line: &str) -> Option<&str> {
    let item = match line.strip_prefix("pub") {
        Some(rest) => rest.split_once(' ')?.1,
        None => line,
    };
    let rest = ["struct ", "enum ", "trait "]
        .iter()
        .find_map(|keyword| item.strip_prefix(keyword))?;
    rest.split(|c: char| !c.is_alphanumeric()).next()
}

#[test]
fn a_type_name_has_one_meaning() {
    let mut definitions: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for path in sources() {
        for name in read(&root().join(&path)).lines().filter_map(defined_type) {
            definitions
                .entry(name.to_owned())
                .or_default()
                .push(path.clone());
        }
    }
    definitions.retain(|name, paths| paths.len() > 1 && !GENERIC_TYPES.contains(&name.as_str()));
    let problems: Vec<_> = definitions
        .iter()
        .map(|(name, paths)| format!("{name}: {paths:?}"))
        .collect();
    report("type names that are defined more than once", &problems);
}
