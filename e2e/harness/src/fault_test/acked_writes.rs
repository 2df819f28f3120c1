//! Checks a replica's contents against the acknowledged writes. Each key must hold its newest
//! acknowledged write, or a later write of unknown outcome.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use stoa_store::Revision;

use crate::fault_test::load::{PREFIX, WriteLog, key_number, value_number};
use crate::node::StoreNodeClient;
use crate::node::wire::NodeReadMode;
use crate::{TestError, TestResult, error};

/// Page size of list requests.
const PAGE_SIZE: usize = 5_000;

/// A stored write: its sequence number and its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredWrite {
    /// The sequence number encoded in the value.
    pub number: u64,
    /// The item's revision.
    pub revision: Revision,
}

/// All acknowledged writes of one or more loads over the same keys.
#[derive(Clone, Debug)]
pub(crate) struct AckedWrites {
    keys: u64,
    newest: BTreeMap<u64, StoredWrite>,
    revisions: BTreeSet<Revision>,
    unknown: BTreeSet<u64>,
}

impl AckedWrites {
    /// Creates an empty record for loads over `keys` keys.
    #[must_use]
    pub(crate) fn new(keys: u64) -> Self {
        Self {
            keys,
            newest: BTreeMap::new(),
            revisions: BTreeSet::new(),
            unknown: BTreeSet::new(),
        }
    }

    /// Returns the number of acknowledged writes.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.revisions.len()
    }

    /// Adds the results of a load.
    ///
    /// # Errors
    /// Fails if two writes got the same revision.
    pub(crate) fn add_log(&mut self, log: &WriteLog) -> TestResult<()> {
        for ack in &log.acks {
            let (number, revision) = (ack.number, ack.revision);
            error::ensure(self.revisions.insert(revision), || {
                format!("revision {revision} was given to two writes, one of them {number}")
            })?;
            let found = StoredWrite { number, revision };
            let newest = self.newest.entry(number % self.keys).or_insert(found);
            if newest.revision < revision {
                *newest = found;
            }
        }
        self.unknown
            .extend(log.failed.iter().map(|(number, _)| number));
        Ok(())
    }

    /// Checks one replica's contents.
    ///
    /// # Errors
    /// Fails with the first acknowledged write that is missing.
    pub(crate) fn verify(&self, contents: &BTreeMap<u64, StoredWrite>) -> TestResult<()> {
        let lost = self.newest.iter().find_map(|(key, acked)| {
            let found = contents.get(key);
            let is_kept = found.is_some_and(|found| self.is_preserved(*acked, *found));
            (!is_kept).then_some((key, acked, found))
        });
        match lost {
            None => Ok(()),
            Some((key, acked, found)) => Err(TestError::new(format!(
                "an acknowledged write is lost: key {key} should hold {acked:?} and holds {found:?}"
            ))),
        }
    }

    fn is_preserved(&self, acked: StoredWrite, found: StoredWrite) -> bool {
        found == acked || (found.revision > acked.revision && self.unknown.contains(&found.number))
    }
}

/// Reads all writes from a replica, by key.
///
/// # Errors
/// Fails if the replica does not respond or holds an unexpected item.
pub(crate) async fn dump(client: &StoreNodeClient) -> TestResult<BTreeMap<u64, StoredWrite>> {
    let mut all = BTreeMap::new();
    let mut after = None;
    loop {
        let prefix = Bytes::from_static(PREFIX);
        let page = client
            .list(prefix, NodeReadMode::Stale, PAGE_SIZE, after)
            .await?;
        for item in &page.items {
            let unexpected = || TestError::new(format!("{item:?} was never written"));
            let key = key_number(&item.key).ok_or_else(unexpected)?;
            let number = value_number(&item.value).ok_or_else(unexpected)?;
            let revision = item.mod_revision;
            all.insert(key, StoredWrite { number, revision });
        }
        match page.items.last() {
            Some(last) if page.items.len() == PAGE_SIZE => after = Some(last.key.clone()),
            Some(_) | None => return Ok(all),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::fault_test::load::AckedWrite;

    fn acked(acks: &[(u64, Revision)], failed: &[u64]) -> TestResult<AckedWrites> {
        let now = Instant::now();
        let ack = |&(number, revision): &(u64, Revision)| AckedWrite {
            number,
            revision,
            sent_at: now,
            acked_at: now,
        };
        let mut acked = AckedWrites::new(10);
        acked.add_log(&WriteLog {
            acks: acks.iter().map(ack).collect(),
            failed: failed.iter().map(|n| (*n, String::new())).collect(),
            next_number: 0,
        })?;
        Ok(acked)
    }

    #[test]
    fn only_acked_or_later_unknown_writes_are_accepted() {
        // Writes 3, 13 and 23 share a key. The outcome of 23 is unknown.
        let ledger = acked(&[(13, 7), (3, 5)], &[23]).unwrap();
        for (number, revision, is_good) in [
            (13, 7, true),
            (23, 8, true),
            (23, 6, false),
            (3, 5, false),
            (13, 8, false),
            (33, 8, false),
        ] {
            let there = BTreeMap::from([(3, StoredWrite { number, revision })]);
            assert_eq!(
                ledger.verify(&there).is_ok(),
                is_good,
                "{number} {revision}"
            );
        }
        assert!(ledger.verify(&BTreeMap::new()).is_err());
    }

    #[test]
    fn duplicate_revision_is_rejected() {
        assert!(acked(&[(1, 5), (2, 5)], &[]).is_err());
    }
}
