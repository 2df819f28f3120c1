//! What the supervisor of a pilot records about the runs of its indexes (docs/decisions/100-pilots.md).

mod cursor;

pub(crate) use self::cursor::PilotCursor;
use crate::exit::RunExit;
use crate::stop::StopReason;

/// One run of one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexRunId {
    /// The index.
    pub index: i32,
    /// The number of its earlier runs.
    pub run: u32,
}

/// How the run of an index has ended. [`RunExit::terminal_status`] decides its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexExit {
    /// The run.
    pub id: IndexRunId,
    /// Its exit.
    pub exit: RunExit,
    /// Why it was stopped, if it was.
    pub killed: Option<StopReason>,
}

/// What a pilot's journal has gained since it was last read, and the pilot's state at its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalUpdate {
    /// The runs that have ended, in that order.
    pub ended: Vec<IndexExit>,
    /// The run that has begun and not ended, and its start in Unix microseconds.
    pub running: Option<(IndexRunId, i64)>,
    /// No further index starts of the ranges up to this serial number.
    pub closed_serial: u32,
}
