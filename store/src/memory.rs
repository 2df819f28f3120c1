//! `MemoryStore`: the replicated state machine alone, for simulations.

use bytes::Bytes;

use crate::command::{self, Txns};
use crate::history::{HistoryRecord, KeyChange};
use crate::snapshot::StoreView;
use crate::state::KvState;
use crate::txn::{Txn, TxnOutcome};

/// The state of a replica without a log, a disk or peers. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(KvState);

impl MemoryStore {
    /// Returns the latest state.
    pub fn view(&self) -> &StoreView {
        self.0.view()
    }

    /// Applies a transaction that the leader of `term` proposed. Returns its outcome and changes.
    pub fn apply(&mut self, term: u64, txn: &Txn) -> (TxnOutcome, Vec<KeyChange>) {
        let encoded: Bytes = command::encode(txn).expect("a transaction has an encoding");
        let decoded = Txns::decode_single(&encoded).expect("the encoding is one transaction");
        let mut records = Vec::new();
        let outcome = self.0.apply(term, &decoded, &mut records);
        let changes = records.iter().map(HistoryRecord::change).collect();
        (outcome.expect("all values are in memory"), changes)
    }
}
