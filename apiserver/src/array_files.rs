//! Decides which runs an archive of an array's files has, and collects what cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::{RunSource, RunTable};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::wire::{PilotRuns, UnreadIndexes};
use stoa_manifests::workload::IndexSet;
use stoa_objects::status::StatusError;

/// A message may have a path, so each of a million indexes could have its own.
const CAUSES_MAX: usize = 8;

/// Which run of each index an archive has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunChoice {
    LastSuccess,
    /// The last one that has started, unless that has succeeded.
    LastIfFailed,
}

/// The chosen run of each index. It has ranges, and nothing for a single index.
#[derive(Debug, Default)]
pub(crate) struct ChosenRuns {
    pub(crate) by_agent: BTreeMap<String, Vec<PilotRuns>>,
    /// The users of [`RunSource::private_to`].
    pub(crate) private_to: BTreeSet<String>,
    /// The names of the pilots that admission sees as Pods.
    pub(crate) pods: BTreeSet<String>,
    pub(crate) unread: UnreadCauses,
}

impl ChosenRuns {
    /// Reads the newest rows first, and only those chunks that may have an index without a later match.
    pub(crate) fn find(
        head: &RunHistory,
        mut wanted: IndexSet,
        choice: RunChoice,
        read_chunk: impl Fn(&str) -> Option<RunHistory>,
    ) -> Self {
        let mut found = Self::default();
        wanted = wanted.without(&found.add(&head.spec.runs, &wanted, choice));
        for (number, span) in head.spec.chunks.iter().enumerate().rev() {
            let possible = IndexSet::parse(Some(span), i32::MAX).intersection(&wanted);
            if possible.is_empty() {
                continue;
            }
            let name = head.chunk_name(number);
            match read_chunk(&name) {
                Some(chunk) => {
                    wanted = wanted.without(&found.add(&chunk.spec.runs, &possible, choice))
                }
                None => {
                    let message = format!("the rows of runhistory/{name} have been deleted");
                    found.unread.add(&possible.to_string(), message);
                }
            }
        }
        found.by_agent.values_mut().for_each(merge_by_pilot);
        found
    }

    /// Adds the table's chosen run of each wanted index. Returns the indexes whose older rows do not matter.
    fn add(&mut self, table: &RunTable, wanted: &IndexSet, choice: RunChoice) -> IndexSet {
        let mut last = BTreeMap::new();
        for row in table.iter() {
            let has_succeeded = row.result.state == TaskState::Finished;
            let (counts, is_chosen) = match choice {
                RunChoice::LastSuccess => (has_succeeded, true),
                RunChoice::LastIfFailed => (row.duration_ms.is_some(), !has_succeeded),
            };
            if let Some(index) = row.index
                && let Some(source) = row.source
                && counts
                && wanted.contains(index)
            {
                last.insert(index, is_chosen.then_some((source, row.run)));
            }
        }

        let mut groups = BTreeMap::new();
        for (index, chosen) in &last {
            let Some((source, run)) = chosen else {
                continue;
            };
            let group = groups.entry((&source.uid, source.attempt, *run));
            group.or_insert((*source, Vec::new())).1.push(*index);
        }
        for ((_, _, run), (source, indexes)) in groups {
            self.add_runs(source, run, &IndexSet::default().with(indexes.into_iter()));
        }
        IndexSet::default().with(last.into_keys())
    }

    fn add_runs(&mut self, source: &RunSource, run: u32, indexes: &IndexSet) {
        self.private_to.extend(source.private_to.iter().cloned());
        if source.is_pod {
            self.pods.insert(source.task.clone());
        }
        let indexes = indexes.to_string();
        let Some(agent) = &source.agent else {
            let message = "their agent is not recorded".to_owned();
            return self.unread.add(&indexes, message);
        };
        let runs = self.by_agent.entry(agent.clone()).or_default();
        runs.push(PilotRuns {
            uid: source.uid.clone(),
            attempt: source.attempt,
            run,
            indexes,
        });
    }
}

/// A pilot's rows are spread over many chunks, and its agent reads its records for each entry.
fn merge_by_pilot(runs: &mut Vec<PilotRuns>) {
    runs.sort_by_cached_key(|runs| (runs.uid.clone(), runs.attempt, runs.run));
    runs.dedup_by(|next, kept| {
        let is_same = (&next.uid, next.attempt, next.run) == (&kept.uid, kept.attempt, kept.run);
        if is_same {
            kept.indexes.push(',');
            kept.indexes.push_str(&next.indexes);
        }
        is_same
    });
}

/// Parses the parameter `indexes`. Without it, all are wanted.
pub(crate) fn wanted_indexes(text: Option<&str>) -> Result<IndexSet, StatusError> {
    let parse = |text: &str| IndexSet::parse(Some(text), i32::MAX);
    let Some(text) = text else {
        return Ok(parse(&format!("0-{}", i32::MAX)));
    };
    if let Some(range) = text.split(',').find(|range| parse(range).is_empty()) {
        return Err(StatusError::bad_request(format!(
            "indexes: {range:?} is not an index or a range, as in 1,5-9"
        )));
    }
    Ok(parse(text))
}

/// The indexes whose files cannot be read, by cause.
#[derive(Debug, Default)]
pub(crate) struct UnreadCauses(BTreeMap<String, String>);

impl UnreadCauses {
    pub(crate) fn add(&mut self, indexes: &str, mut message: String) {
        if self.0.len() >= CAUSES_MAX && !self.0.contains_key(&message) {
            message = "other causes, which a request for these indexes shows".to_owned();
        }
        let known = self.0.entry(message).or_default();
        known.push_str(indexes);
        known.push(',');
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn list(&self) -> Vec<UnreadIndexes> {
        let causes = self.0.iter().map(|(message, indexes)| UnreadIndexes {
            indexes: IndexSet::parse(Some(indexes), i32::MAX).to_string(),
            message: message.clone(),
        });
        causes.collect()
    }

    /// Returns the end of the archive: tar's end marker, or else [`UnreadIndexes::ENTRY`].
    pub(crate) fn archive_end(&self) -> Vec<u8> {
        if self.is_empty() {
            return vec![0; 1_024];
        }
        let json = serde_json::to_vec(&self.list()).expect("strings can be encoded");
        let mut header = tar::Header::new_ustar();
        let name = UnreadIndexes::ENTRY.as_bytes();
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o644);
        // Most readers accept an archive that lacks only its end marker.
        header.set_size(json.len() as u64 + 1);
        header.set_cksum();
        [header.as_bytes(), json.as_slice()].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use serde_json::{Value, json};

    use super::*;

    /// Each row has its index, its run, its source and its result.
    fn history(rows: &[[u32; 4]], chunks: &[&str]) -> RunHistory {
        let source = |uid: &str, agent: &str, user: &str| json!({"task": uid, "uid": uid, "agent": agent, "privateTo": [user]});
        let sources: [Value; 2] = [source("p", "a1", "ann"), source("q", "a2", "bob")];
        let lines = rows
            .iter()
            .map(|[index, run, source, result]| format!("{index},{run},{source},{result},0,1,,\n"));
        let results = json!([{"state": "Finished"}, {"state": "Failed"}]);
        let runs =
            json!({"sources": sources, "results": results, "rows": String::from_iter(lines)});
        let spec = serde_json::from_value(json!({"runs": runs, "chunks": chunks}));
        RunHistory::new("h", spec.unwrap())
    }

    /// Returns what is found, and the chunks that were read.
    fn find(indexes: Option<&str>, choice: RunChoice) -> (ChosenRuns, Vec<String>) {
        let head = [[1, 1, 1, 0], [2, 1, 1, 1], [1, 2, 1, 0], [5, 0, 0, 0]];
        let head = history(&head, &["1-4", "8-9"]);
        let oldest = [[1, 0, 0, 0], [2, 0, 0, 0], [3, 0, 0, 1], [4, 0, 0, 0]];
        let read = RefCell::new(Vec::new());
        let found = ChosenRuns::find(&head, wanted_indexes(indexes).unwrap(), choice, |name| {
            read.borrow_mut().push(name.to_owned());
            (name == "h.0").then(|| history(&oldest, &[]))
        });
        (found, read.into_inner())
    }

    #[test]
    fn the_last_success_of_each_index_counts() {
        let (found, _) = find(None, RunChoice::LastSuccess);
        let runs = found.by_agent.values().flatten();
        let runs = runs.map(|runs| format!("{} {} {}", runs.uid, runs.run, runs.indexes));
        assert_eq!(Vec::from_iter(runs), ["p 0 5,2,4", "q 2 1"]);
        assert_eq!(Vec::from_iter(found.private_to), ["ann", "bob"]);
        assert_eq!(found.unread.list()[0].indexes, "8,9");
    }

    #[test]
    fn a_failure_counts_if_it_is_the_last_run_of_its_index() {
        let (found, _) = find(None, RunChoice::LastIfFailed);
        let runs = found.by_agent.values().flatten();
        let runs = runs.map(|runs| format!("{} {} {}", runs.uid, runs.run, runs.indexes));
        assert_eq!(Vec::from_iter(runs), ["p 0 3", "q 1 2"]);
    }

    #[test]
    fn a_small_request_reads_only_the_chunks_that_it_needs() {
        assert!(find(Some("1,5"), RunChoice::LastSuccess).1.is_empty());
        let (found, read) = find(Some("4"), RunChoice::LastSuccess);
        assert_eq!(read, ["h.0"]);
        assert!(found.unread.is_empty());
    }

    #[test]
    fn invalid_indexes_are_refused() {
        for text in ["", "x", "1,", "5-1", "-1"] {
            assert_eq!(wanted_indexes(Some(text)).unwrap_err().code(), 400);
        }
    }

    #[test]
    fn an_archive_with_unread_indexes_names_them_and_is_not_whole() {
        let mut unread = UnreadCauses::default();
        (0..100).for_each(|index| unread.add(&index.to_string(), format!("cause {index}")));
        let end = unread.archive_end();
        let listed: Vec<UnreadIndexes> = serde_json::from_slice(&end[512..]).unwrap();
        assert_eq!(listed.len(), CAUSES_MAX + 1);
        assert_eq!(listed[CAUSES_MAX].indexes, "8-99");

        let mut archive = tar::Archive::new(end.as_slice());
        assert!(archive.entries().unwrap().any(|entry| entry.is_err()));
    }
}
