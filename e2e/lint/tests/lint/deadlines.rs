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
const ACTIONS: [&str; 13] = [
    "txn::delete",
    ".delete(",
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

/// A function with one of these reads a duration from an object.
const DURATIONS: [&str; 3] = ["_seconds", ".ms()", "Span::ms"];

/// A function with one of these obeys the recovery state.
const RECOVERY_READS: [&str; 4] = [
    ".deadline_ms(",
    ".deadline(since",
    ".held_by(",
    ".is_held()",
];

/// A constant with one of these words in its name only sets a pace.
const PACES: [&str; 6] = ["RETRY", "INTERVAL", "BACKOFF", "DELAY", "POLL", "_PER_"];

const RULES: [&str; 5] = ["paused", "held", "requested", "clock", "harmless"];

/// Returns the functions and constants that need a row, and whether each obeys the recovery state.
fn items(source: &str) -> BTreeMap<&str, bool> {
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
                name.ends_with("_MS") || name.ends_with("_S") || line.contains("Duration =");
            found.extend((is_time && !has(&PACES)).then_some((name, false)));
        } else if let Some(name) = function
            && (has(&ACTIONS) || has(&DURATIONS) || has(&RECOVERY_READS))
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
                items(&source)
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
    assert_eq!(items(source), expected.into());
}
