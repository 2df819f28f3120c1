//! The violations that the checker reports, with enough detail to find the operations in the
//! recorded history.

use std::fmt;
use std::mem::discriminant;

use crate::check::history::{
    CallOperation, ClientId, HistoryItem, HistoryKey, HistoryRevision, HistoryValue, Nanos,
    ReadConsistency, RecordedCall,
};

mod display;

/// Violations kept per kind. One lost write causes thousands of wrong reads, which must not bury
/// it.
const PER_KIND_MAX: usize = 3;

/// Identifies a call in a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallLabel {
    /// The kind of call.
    pub verb: &'static str,
    /// The calling client.
    pub client: ClientId,
    /// The client's sequence number for the call.
    pub number: u32,
    /// When the call started.
    pub started_at: Nanos,
    /// When it ended, if it did.
    pub ended_at: Option<Nanos>,
}

impl CallLabel {
    /// Returns the label of a call.
    pub(crate) fn from_call(call: &RecordedCall) -> Self {
        Self {
            verb: match &call.operation {
                CallOperation::Txn { .. } => "transaction",
                CallOperation::Read {
                    mode: ReadConsistency::Linearizable,
                    ..
                } => "linearizable read",
                CallOperation::Read {
                    mode: ReadConsistency::Exact(_),
                    ..
                } => "exact read",
                CallOperation::Read {
                    mode: ReadConsistency::Stale,
                    ..
                } => "stale read",
            },
            client: call.client,
            number: call.number,
            started_at: call.started_at,
            ended_at: call.ended_at,
        }
    }
}

/// The observer that had already seen a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PriorObserver {
    /// The state before the first call.
    Base,
    /// A caller.
    Call(CallLabel),
    /// A watcher.
    Watch {
        /// The watching client.
        client: ClientId,
        /// The client's sequence number for the watch.
        number: u32,
    },
}

/// Identifies a watch, or the final log, which is checked like a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchLabel {
    /// The final log.
    Log,
    /// A client's watch.
    Client {
        /// The watching client.
        client: ClientId,
        /// The client's sequence number for the watch.
        number: u32,
        /// Index of the watch segment, from 0.
        segment: usize,
    },
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A transaction's effect does not match its response.
    Write(CallLabel, WriteViolation),
    /// A read does not match the state at its revision.
    Read(CallLabel, ReadViolation),
    /// An operation violates real-time order.
    RealTime(CallLabel, RealTimeViolation),
    /// A watch did not deliver every change exactly once and in order.
    Watch(WatchLabel, WatchViolation),
    /// The change log is inconsistent.
    ChangeLog(ChangeLogViolation),
}

impl Violation {
    fn is_same_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Write(_, one), Self::Write(_, two)) => discriminant(one) == discriminant(two),
            (Self::Read(_, one), Self::Read(_, two)) => discriminant(one) == discriminant(two),
            (Self::RealTime(_, one), Self::RealTime(_, two)) => {
                discriminant(one) == discriminant(two)
            }
            (Self::Watch(_, one), Self::Watch(_, two)) => discriminant(one) == discriminant(two),
            (Self::ChangeLog(one), Self::ChangeLog(two)) => discriminant(one) == discriminant(two),
            (
                Self::Write(..)
                | Self::Read(..)
                | Self::RealTime(..)
                | Self::Watch(..)
                | Self::ChangeLog(_),
                _,
            ) => false,
        }
    }
}

/// A violation by a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteViolation {
    /// The write was acknowledged but its change is missing.
    Lost {
        /// The revision in its response.
        reported: HistoryRevision,
        /// The key that changed there instead.
        instead: Option<HistoryKey>,
    },
    /// The write was acknowledged with another write's revision.
    DuplicateRevision {
        /// The revision.
        revision: HistoryRevision,
        /// The write whose change has that revision.
        other: CallLabel,
    },
    /// Only some of its changes were applied together.
    Partial {
        /// The revision of its first change.
        first: HistoryRevision,
        /// The number of its changes that were found.
        present: usize,
        /// The expected number of changes.
        total: usize,
    },
    /// The write took effect twice.
    AppliedTwice {
        /// The revision of the first application.
        first: HistoryRevision,
        /// The revision of the second application.
        again: HistoryRevision,
    },
    /// The write took effect although a guard failed.
    DespiteGuard {
        /// The guard's index.
        guard: usize,
        /// The revision at which the guard fails.
        at: HistoryRevision,
    },
    /// The write took effect although it was refused.
    DespiteRefusal {
        /// The revision of its change.
        revision: HistoryRevision,
    },
    /// The write took effect although it was reported as failed.
    DespiteFailure {
        /// The revision of its change.
        revision: HistoryRevision,
    },
    /// The write took effect at a different revision than its response says.
    AppliedAtOtherRevision {
        /// The revision in its response.
        reported: HistoryRevision,
        /// The revision of its change.
        actual: HistoryRevision,
    },
    /// The response has the wrong per-operation revisions.
    WrongRevisions {
        /// The revisions in the response.
        reported: Vec<HistoryRevision>,
        /// The expected revisions.
        expected: Vec<HistoryRevision>,
    },
    /// The write was refused although all guards held.
    SpuriousRefusal {
        /// The guard named in the refusal.
        guard: usize,
        /// The revision of the refusal.
        at: HistoryRevision,
    },
    /// The refusal names a guard other than the first that failed.
    WrongGuard {
        /// The guard named in the refusal.
        reported: usize,
        /// The first guard that failed.
        failed: usize,
        /// The revision of the refusal.
        at: HistoryRevision,
    },
    /// The write was decided in the middle of another transaction.
    Torn {
        /// The revision it was decided at.
        at: HistoryRevision,
    },
    /// The write was decided at a revision that never existed.
    BeyondFinalRevision {
        /// The revision it was decided at.
        at: HistoryRevision,
        /// The final revision.
        last: HistoryRevision,
    },
    /// A retry got a different response.
    InconsistentRetry {
        /// The attempt that got the first response.
        before: CallLabel,
    },
}

/// A violation by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadViolation {
    /// The items do not match the state at the read's revision.
    Content {
        /// The revision in the response.
        at: HistoryRevision,
        /// The first key that differs.
        key: HistoryKey,
        /// The item in the response.
        reported: Option<HistoryItem>,
        /// The expected item.
        expected: Option<HistoryItem>,
    },
    /// The read saw only part of a transaction.
    Torn {
        /// The revision in the response.
        at: HistoryRevision,
    },
    /// The read saw a revision that never existed.
    BeyondFinalRevision {
        /// The revision in the response.
        at: HistoryRevision,
        /// The final revision.
        last: HistoryRevision,
    },
    /// The response is for a different revision than was requested.
    WrongRevision {
        /// The requested revision.
        requested: HistoryRevision,
        /// The revision in the response.
        reported: HistoryRevision,
    },
}

/// A violation of real-time order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RealTimeViolation {
    /// The operation's revision is older than one that was seen before it started.
    Backwards {
        /// Its revision.
        at: HistoryRevision,
        /// The revision that had been seen.
        seen: HistoryRevision,
        /// The observer that had seen it.
        by: PriorObserver,
    },
    /// The operation's change was seen before the operation started.
    Future {
        /// Its revision.
        at: HistoryRevision,
        /// The revision that had been seen.
        seen: HistoryRevision,
        /// The observer that had seen it.
        by: PriorObserver,
    },
    /// The replica had shown this client a later state.
    ReplicaBackwards {
        /// Its revision.
        at: HistoryRevision,
        /// The revision that had been seen.
        seen: HistoryRevision,
        /// The observer that had seen it.
        by: PriorObserver,
    },
}

/// A violation by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchViolation {
    /// Changes were skipped.
    Skipped {
        /// The revision of the first skipped change.
        first: HistoryRevision,
        /// The number of skipped changes.
        count: usize,
    },
    /// A change was delivered twice.
    Duplicate {
        /// Its revision.
        revision: HistoryRevision,
    },
    /// A change was delivered after a later one.
    OutOfOrder {
        /// Its revision.
        revision: HistoryRevision,
        /// The revision of the later change.
        after: HistoryRevision,
    },
    /// A change from before the requested revision was delivered.
    BeforeStart {
        /// Its revision.
        revision: HistoryRevision,
        /// The watch requested changes after this revision.
        requested: HistoryRevision,
    },
    /// An event does not match the actual change.
    WrongEvent {
        /// Its revision.
        revision: HistoryRevision,
        /// The delivered key, old value and new value.
        reported: (HistoryKey, Option<HistoryValue>, Option<HistoryValue>),
        /// The actual change at that revision, if any.
        expected: Option<(HistoryKey, Option<HistoryValue>, Option<HistoryValue>)>,
    },
    /// The watch resumed after a later revision than it had reached, skipping changes.
    ResumedPast {
        /// The last revision that the watch had reached.
        known: HistoryRevision,
        /// The revision after which it resumed.
        resumed: HistoryRevision,
    },
    /// The watch got a compaction error although the history after its position was retained.
    NotCompacted {
        /// The last revision that the watch had reached.
        known: HistoryRevision,
        /// The oldest retained revision.
        oldest: HistoryRevision,
    },
}

/// An inconsistency in the change log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeLogViolation {
    /// No client observed a change at this revision, but later ones exist.
    Gap {
        /// The revision.
        revision: HistoryRevision,
    },
    /// No request explains the change.
    Unexplained {
        /// Its revision.
        revision: HistoryRevision,
        /// The key that changed.
        key: HistoryKey,
        /// Its new value.
        value: Option<HistoryValue>,
    },
    /// The final state does not match the replayed changes.
    FinalStateMismatch {
        /// The first key that differs.
        key: HistoryKey,
        /// The item in the final state.
        reported: Option<HistoryItem>,
        /// The expected item.
        expected: Option<HistoryItem>,
    },
}

/// The violations found so far, limited per kind.
#[derive(Debug, Default)]
pub(super) struct Violations {
    violations: Vec<Violation>,
}

impl Violations {
    pub(super) fn add(&mut self, violation: Violation) {
        let same = |kept: &&Violation| kept.is_same_kind(&violation);
        if self.violations.iter().filter(same).count() < PER_KIND_MAX {
            self.violations.push(violation);
        }
    }

    pub(super) fn into_vec(self) -> Vec<Violation> {
        self.violations
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(name, fault) => write!(f, "{name} {fault}"),
            Self::Read(name, fault) => write!(f, "{name} {fault}"),
            Self::RealTime(name, fault) => write!(f, "{name} {fault}"),
            Self::Watch(watcher, fault) => write!(f, "{watcher} {fault}"),
            Self::ChangeLog(fault) => fault.fmt(f),
        }
    }
}
