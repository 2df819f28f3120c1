//! Every deadline and every destructive action of the controllers has a row in one table, which says
//! what an outage does to it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{is_test, production, read, report, root, sources};

const PAGE: &str = "docs/develop/deadlines.md";

const CRATES: [&str; 3] = [
    "controllers/src",
    "controllers/workloads/src",
    "controllers/provisioner/src",
];

/// A function with one of these deletes an object, ends a task or stops a host.
const ACTIONS: [&str; 14] = [
    "txn::delete",
    ".delete(",
    ".delete_version(",
    ".delete_with(",
    ".delete_collection(",
    "verb: TransactionVerb::Delete",
    " evict(",
    "(evict(",
    ".request_eviction(",
    "\"killed\"",
    "\"endedAt\"",
    "\"phase\": \"Failed\"",
    "terminal_conditions(",
    "ProvisionAction::Stop",
];

/// A function with one of these reads a duration from an object, or its default.
const DURATIONS: [&str; 2] = ["_seconds", "DEFAULT_GRACE"];

/// So does a function with one of these, followed by the name of a span. The name alone is not
/// enough, since the controllers' own types reuse it.
const SPAN_OWNERS: [&str; 4] = ["spec.", "pool.", "budget.", "?."];

/// A function with one of these obeys the recovery state.
const RECOVERY_READS: [&str; 4] = [".deadline_ms(", ".deadline(", ".held_by(", ".is_held()"];

/// A constant with one of these words in its name only sets a pace.
const PACES: [&str; 6] = ["RETRY", "INTERVAL", "BACKOFF", "DELAY", "POLL", "_PER_"];

const RULES: [&str; 5] = ["paused", "held", "requested", "clock", "harmless"];

/// Returns the names of the fields and methods of Stoa's kinds whose type is `Span`.
fn span_names() -> BTreeSet<String> {
    let types = [
        ": Span,",
        ": Option<Span>,",
        "-> Span {",
        "-> Option<Span> {",
    ];
    let mut names = BTreeSet::new();
    for path in sources()
        .iter()
        .filter(|path| path.starts_with("manifests/src"))
    {
        for line in read(&root().join(path)).lines() {
            if types.iter().any(|end| line.ends_with(end)) {
                let name = name_after(line, "fn ").or_else(|| name_after(line, "pub "));
                names.extend(name.map(str::to_owned));
            }
        }
    }
    names
}

fn reads_span(line: &str, spans: &BTreeSet<String>) -> bool {
    // `min` and `max` are fields of a pool's run time, but also methods of every number.
    let line = line.replace(".min(", "(").replace(".max(", "(");
    SPAN_OWNERS
        .iter()
        .flat_map(|owner| line.match_indices(owner))
        .filter_map(|(at, owner)| name_after(&line[at..], owner))
        .any(|name| spans.contains(name))
}

/// Returns the functions and constants that need a row, and whether each obeys the recovery state.
fn items<'a>(source: &'a str, spans: &BTreeSet<String>) -> BTreeMap<&'a str, bool> {
    let mut found = BTreeMap::new();
    let mut function = None;
    for line in source
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
    {
        let has = |patterns: &[&str]| patterns.iter().any(|pattern| line.contains(pattern));
        if let Some(name) = name_after(line, "fn ") {
            function = Some(name);
        } else if let Some(name) = name_after(line, "const ") {
            let is_time =
                name.ends_with("_MS") || name.ends_with("_S") || has(&["Duration =", "Span ="]);
            found.extend((is_time && !has(&PACES)).then_some((name, false)));
        } else if let Some(name) = function
            && (has(&ACTIONS) || has(&DURATIONS) || reads_span(line, spans) || has(&RECOVERY_READS))
        {
            *found.entry(name).or_default() |= has(&RECOVERY_READS);
        }
    }
    found
}

fn name_after<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(keyword)?;
    rest.split(|c: char| !c.is_alphanumeric() && c != '_')
        .next()
}

/// Returns the items of all controllers, as `file::name`.
fn all_items() -> BTreeMap<String, bool> {
    let spans = span_names();
    let mut all = BTreeMap::new();
    for path in sources().iter().filter(|path| !is_test(path)) {
        if CRATES.iter().any(|dir| path.starts_with(dir)) {
            let file = path
                .with_extension("")
                .to_string_lossy()
                .replace("controllers/", "")
                .replace("src/", "");
            let source = production(&read(&root().join(path)));
            all.extend(
                items(&source, &spans)
                    .into_iter()
                    .map(|(name, obeys)| (format!("{file}::{name}"), obeys)),
            );
        }
    }
    all
}

#[test]
fn every_deadline_and_destructive_action_has_a_row() {
    let all = all_items();
    let page = read(&root().join(PAGE));
    let mut listed = BTreeSet::new();
    let mut problems = Vec::new();
    for row in page
        .lines()
        .filter(|line| line.starts_with("| ") && line.contains("::"))
    {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, what, rule, code, _] = cells[..] else {
            panic!("a row has three cells: {row}");
        };
        let names: Vec<&str> = code.split('`').skip(1).step_by(2).collect();
        let obeys = names.iter().any(|name| all.get(*name) == Some(&true));
        if !RULES.contains(&rule) {
            problems.push(format!("{what}: the rule must be one of {RULES:?}"));
        } else if matches!(rule, "paused" | "held") && !obeys {
            problems.push(format!(
                "{what}: is {rule}, but does not read the recovery state"
            ));
        }
        listed.extend(names);
    }
    let missing = all.keys().filter(|name| !listed.contains(name.as_str()));
    problems.extend(missing.map(|name| format!("{name} has no row")));
    let outdated = listed.iter().filter(|name| !all.contains_key(**name));
    problems.extend(outdated.map(|name| format!("{name} is no deadline or destructive action")));
    report(PAGE, &problems);
}

#[test]
fn a_new_deadline_or_deletion_is_found() {
    let source = "const LEASE_MS: u64 = 1;\nconst RETRY_MS: u64 = 1;\nfn purge() {\n    plan.delete(pod);\n}\n\
                  fn due() {\n    recovery.deadline_ms(spec.ttl.ms())\n}\nfn other() {\n    // plan.delete(pod)\n}";
    let expected = [("LEASE_MS", false), ("due", true), ("purge", false)];
    assert_eq!(items(source, &span_names()), expected.into());

    let source = "const LEASE: Span = Span::MAX;\nfn limit() {\n    spec.max_run_time\n}";
    let expected = [("LEASE", false), ("limit", false)];
    assert_eq!(items(source, &span_names()), expected.into());
}
