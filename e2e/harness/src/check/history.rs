//! The checker's input: each call's client, times and response, and each watch's events. The test
//! driver records it.

use std::sync::Arc;

/// An opaque key.
pub(crate) type HistoryKey = Arc<[u8]>;

/// An opaque value. Each write request should use a unique one.
pub(crate) type HistoryValue = Arc<[u8]>;

/// A store revision. Each change to a key takes the next one.
pub(crate) type HistoryRevision = u64;

/// A timestamp from a monotonic clock that all clients share.
pub(crate) type Nanos = u64;

/// Identifies a client. Session guarantees apply per client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientId(pub u32);

/// One incarnation of a replica. After a restart, a replica may briefly serve older state: use a
/// new number to allow that, or the same number to forbid it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaIncarnation(pub u32);

/// Identifies a request across its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RequestId(pub u128);

/// What is stored under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryItem {
    /// The bytes.
    pub value: HistoryValue,
    /// Revision of the put that created the key.
    pub create_revision: HistoryRevision,
    /// Revision of the last put that changed the value.
    pub mod_revision: HistoryRevision,
    /// Number of changes since creation, 1 for a fresh key.
    pub version: u64,
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryGuard {
    /// The key exists.
    Exists(HistoryKey),
    /// The key does not exist.
    Absent(HistoryKey),
    /// The key exists and was last changed at this revision.
    RevisionIs {
        /// The guarded key.
        key: HistoryKey,
        /// Its expected `mod_revision`.
        revision: HistoryRevision,
    },
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryOp {
    /// Stores the value. Writing identical bytes is a no-op.
    Put {
        /// The key.
        key: HistoryKey,
        /// Its new value.
        value: HistoryValue,
    },
    /// Removes the key. Deleting an absent key is a no-op.
    Delete {
        /// The key.
        key: HistoryKey,
    },
}

/// A transaction, the only kind of write: applies all operations in order if all guards hold, and
/// otherwise none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryTxn {
    /// Checked in order.
    pub guards: Vec<HistoryGuard>,
    /// Applied in order. A transaction without operations only evaluates its guards, and a retry
    /// evaluates them again.
    pub ops: Vec<HistoryOp>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryOutcome {
    /// All operations took effect.
    Applied {
        /// The store's revision afterwards.
        revision: HistoryRevision,
        /// For each operation: the revision of its change, the revision of the unchanged value, or
        /// 0 for a delete of an absent key.
        revisions: Vec<HistoryRevision>,
    },
    /// Nothing took effect.
    Refused {
        /// Index of the first guard that did not hold.
        guard: usize,
        /// The store's revision when the guard failed.
        revision: HistoryRevision,
    },
}

impl HistoryOutcome {
    /// Returns the store revision at which the transaction was decided.
    pub(crate) fn revision(&self) -> HistoryRevision {
        match self {
            Self::Applied { revision, .. } | Self::Refused { revision, .. } => *revision,
        }
    }
}

/// What the client knows about the result of its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallResult<T> {
    /// The client received a response.
    Known(T),
    /// The call did not take effect and never will.
    Failed,
    /// The call may take effect at any time after it started, or never: after a timeout, a lost
    /// connection or a client crash.
    Unknown,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadConsistency {
    /// At least as new as any revision that a client saw before the read started.
    Linearizable,
    /// As of exactly this revision. A replica that cannot serve it fails the read.
    Exact(HistoryRevision),
    /// The replica's local state. It must be a state that existed, and no older than what the
    /// replica showed this client before.
    Stale,
}

/// The keys that a read selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeySelection {
    /// These keys, in this order.
    Keys(Vec<HistoryKey>),
    /// All keys with this prefix, in key order.
    Prefix(HistoryKey),
}

/// Items of the store at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistorySnapshot {
    /// The state's revision.
    pub revision: HistoryRevision,
    /// The keys that exist, with their items, in the requested order.
    pub items: Vec<(HistoryKey, HistoryItem)>,
}

/// A request and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallOperation {
    /// A transaction.
    Txn {
        /// Shared by all attempts of the same request.
        request: RequestId,
        /// The same in every attempt.
        txn: HistoryTxn,
        /// The result of this attempt.
        response: CallResult<HistoryOutcome>,
    },
    /// A read.
    Read {
        /// The consistency level.
        mode: ReadConsistency,
        /// The selected keys.
        select: KeySelection,
        /// The result of the read.
        response: CallResult<HistorySnapshot>,
    },
}

/// One call of one client to one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordedCall {
    /// The calling client.
    pub client: ClientId,
    /// The client's sequence number for the call.
    pub number: u32,
    /// The replica that was called.
    pub replica: ReplicaIncarnation,
    /// Time just before the request was sent.
    pub started_at: Nanos,
    /// Time just after the response arrived, or `None` if the client stopped waiting.
    pub ended_at: Option<Nanos>,
    /// The request and its result.
    pub operation: CallOperation,
}

/// A change as delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordedEvent {
    /// Time just after the event arrived.
    pub at: Nanos,
    /// The change's revision.
    pub revision: HistoryRevision,
    /// The key that changed.
    pub key: HistoryKey,
    /// The new value, or `None` for a delete.
    pub new: Option<HistoryValue>,
    /// The previous value, or `None` for a create.
    pub old: Option<HistoryValue>,
}

/// A message delivered on a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchNotification {
    /// A key changed.
    Event(RecordedEvent),
    /// All events up to this revision have been delivered.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the simulated store sends it")
    )]
    Progress(HistoryRevision),
}

/// Why a watch segment ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// The client disconnected, the connection broke, or the test ended.
    Disconnected,
    /// The requested history was compacted. The watcher relists and resumes from the list's
    /// revision.
    Compacted {
        /// Changes after this revision are still available.
        oldest: HistoryRevision,
    },
}

/// The segment of a watch that one stream to one replica served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchSegment {
    /// The replica that served it.
    pub replica: ReplicaIncarnation,
    /// The watch requested changes after this revision.
    pub after: HistoryRevision,
    /// The delivered messages, in order of arrival.
    pub notifications: Vec<WatchNotification>,
    /// How it ended.
    pub end: SegmentEnd,
}

/// A watch that resumes from its last seen revision after each disconnect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordedWatch {
    /// The watching client.
    pub client: ClientId,
    /// The client's sequence number for the watch.
    pub number: u32,
    /// The key prefix; empty for all keys.
    pub prefix: HistoryKey,
    /// The segments, in the order they were opened.
    pub segments: Vec<WatchSegment>,
}

/// The final state, recorded after all faults are healed and no request is in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FinalState {
    /// The whole store in key order, from a linearizable read.
    pub snapshot: HistorySnapshot,
    /// Every change from the base to the snapshot, from a watch that ran throughout the test.
    pub log: Vec<RecordedEvent>,
}

/// Everything that the clients observed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordedHistory {
    /// The whole store before the first call. Empty at revision 0 unless it was pre-filled.
    pub base: HistorySnapshot,
    /// All calls, in any order.
    pub calls: Vec<RecordedCall>,
    /// All watches, in any order.
    pub watches: Vec<RecordedWatch>,
    /// The final state.
    pub final_state: FinalState,
}
