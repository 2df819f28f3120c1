//! Attributes unacknowledged changes to requests of unknown outcome.
//!
//! A put is identified by its value. Deletes of one key are indistinguishable, so the attribution
//! may be ambiguous. It only matters that each request explains at most one run of changes. That is
//! bipartite matching, solved with augmenting paths (Berge).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::check::history::{HistoryKey, HistoryOp, HistoryValue};
use crate::check::requests::{RequestOutcome, TxnRequest};

/// Position of a request in the list of all requests.
pub(super) type RequestIndex = usize;

/// Index from a change to the requests that could have made it.
#[derive(Debug)]
pub(super) struct WriterIndex {
    /// Hash of key and value, with the request. Smaller and faster than a map keyed by the bytes.
    puts: Vec<(u64, RequestIndex)>,
    /// Requests of unknown outcome that delete the key.
    deletes: HashMap<HistoryKey, Vec<RequestIndex>>,
}

impl WriterIndex {
    pub(super) fn from_requests(requests: &[TxnRequest<'_>]) -> Self {
        let mut writers = Self {
            puts: Vec::new(),
            deletes: HashMap::new(),
        };
        for (index, request) in requests.iter().enumerate() {
            for op in &request.txn.ops {
                writers.add_op(index, op, request.outcome == RequestOutcome::Unknown);
            }
        }
        writers.puts.sort_unstable();
        writers.puts.dedup();
        writers
    }

    fn add_op(&mut self, index: RequestIndex, op: &HistoryOp, is_unknown: bool) {
        match op {
            HistoryOp::Put { key, value } => self.puts.push((hash(key, value), index)),
            HistoryOp::Delete { key } if is_unknown => {
                let known = self.deletes.entry(HistoryKey::clone(key)).or_default();
                if known.last() != Some(&index) {
                    known.push(index);
                }
            }
            HistoryOp::Delete { .. } => {}
        }
    }

    /// Returns the requests that put this value under the key, whatever their outcome.
    pub(super) fn writers_of_put(
        &self,
        key: &HistoryKey,
        value: &HistoryValue,
    ) -> impl Iterator<Item = RequestIndex> {
        let hash = hash(key, value);
        let start = self.puts.partition_point(|(other, _)| *other < hash);
        self.puts[start..]
            .iter()
            .take_while(move |(other, _)| *other == hash)
            .map(|(_, index)| *index)
    }

    /// Requests of unknown outcome that delete the key.
    pub(super) fn writers_of_delete(&self, key: &HistoryKey) -> &[RequestIndex] {
        self.deletes.get(key).map_or(&[], Vec::as_slice)
    }
}

fn hash(key: &HistoryKey, value: &HistoryValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    hasher.finish()
}

/// A matching of runs of deletes to the requests that could have made them.
#[derive(Debug, Default)]
pub(super) struct DeleteMatching {
    runs: Vec<Vec<RequestIndex>>,
    matched: BTreeMap<RequestIndex, usize>,
}

impl DeleteMatching {
    /// Matches one more run to one of the candidates. Returns false if not all runs can then be
    /// matched.
    pub(super) fn add_run(&mut self, candidates: Vec<RequestIndex>) -> bool {
        self.runs.push(candidates);
        let run = self.runs.len() - 1;
        self.augment(run, &mut BTreeSet::new())
    }

    fn augment(&mut self, run: usize, tried: &mut BTreeSet<RequestIndex>) -> bool {
        for request in self.runs[run].clone() {
            if !tried.insert(request) {
                continue;
            }
            let holder = self.matched.get(&request).copied();
            if holder.is_none_or(|holder| self.augment(holder, tried)) {
                self.matched.insert(request, run);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_matches_are_reassigned() {
        let mut claims = DeleteMatching::default();
        assert!(claims.add_run(vec![1, 2]));
        assert!(claims.add_run(vec![1, 3]));
        assert!(claims.add_run(vec![1]));
        assert!(claims.add_run(vec![1, 2, 3, 4]));
        assert!(
            !claims.add_run(vec![1, 2, 3]),
            "three requests cannot explain four runs"
        );
    }
}
