//! Calls to the master or the agent, and their outcomes.

use crate::frames::ProtoBuilder;

/// How often a call is retried when the master does not recognise its stream ID.
const STALE_RETRIES_MAX: u32 = 3;

/// How often a call is retried after a server error. The backoffs add up to more than ten seconds,
/// enough for a leader election.
const FAILURE_RETRIES_MAX: u32 = 10;

/// A task launched by an ACCEPT. It is reconciled if the outcome of the call is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LaunchedTask {
    /// The `TaskID`.
    pub(crate) task: Vec<u8>,
    /// The `SlaveID` of the offer.
    pub(crate) agent: Vec<u8>,
}

/// The type of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallType {
    /// Its name in `Call.Type`.
    pub(super) name: &'static str,
    /// Its number in `Call.Type`.
    pub(super) number: u64,
    /// The field of `Call` that holds its body.
    pub(super) field: u32,
}

impl CallType {
    /// Creates a call type.
    pub(super) const fn new(name: &'static str, number: u64, field: u32) -> Self {
        Self {
            name,
            number,
            field,
        }
    }
}

/// A call to the master or the agent. The caller's IDs are added when it is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DriverCall {
    /// The call's type.
    pub(crate) kind: CallType,
    /// The encoded body. TEARDOWN has none.
    pub(crate) body: Option<Vec<u8>>,
    /// Whether it is safe to send twice.
    pub(crate) is_idempotent: bool,
    /// The tasks that it launches.
    pub(crate) launches: Vec<LaunchedTask>,
    /// How often a master did not recognise the stream ID.
    stale_count: u32,
    /// How often a master returned a server error.
    failure_count: u32,
}

impl DriverCall {
    /// Creates an idempotent call with a body.
    pub(super) fn new(kind: CallType, body: ProtoBuilder) -> Self {
        let body = Some(body.build());
        Self {
            body,
            ..Self::without_body(kind)
        }
    }

    /// Creates an idempotent call without a body.
    pub(super) fn without_body(kind: CallType) -> Self {
        Self {
            kind,
            body: None,
            is_idempotent: true,
            launches: Vec::new(),
            stale_count: 0,
            failure_count: 0,
        }
    }

    /// Marks the call as not idempotent.
    pub(super) fn non_idempotent(self) -> Self {
        Self {
            is_idempotent: false,
            ..self
        }
    }

    /// Records the tasks that the call launches, and marks it as not idempotent.
    pub(super) fn with_launches(self, launches: Vec<LaunchedTask>) -> Self {
        Self { launches, ..self }.non_idempotent()
    }

    /// Counts a stale-stream response. Returns whether the call may be retried.
    pub(super) fn retry_after_stale(&mut self) -> bool {
        self.stale_count += 1;
        self.stale_count <= STALE_RETRIES_MAX
    }

    /// Counts a server error. Returns whether the call is idempotent and has retries left.
    pub(super) fn retry_after_failure(&mut self) -> bool {
        self.failure_count += 1;
        self.is_idempotent && self.failure_count <= FAILURE_RETRIES_MAX
    }

    /// Approximate memory use in bytes.
    pub(super) fn size(&self) -> usize {
        64 + self.body.as_ref().map_or(0, Vec::len)
    }
}

/// The outcome of sending a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    /// The server accepted the call.
    Accepted,
    /// The server rejected the call permanently, for this reason.
    Refused(String),
    /// The server returned this error, possibly after executing the call.
    Failed(String),
    /// The server is busy and did not execute the call.
    Busy,
    /// The server does not recognise the stream ID and did not execute the call.
    Stale(String),
    /// The server could not be reached.
    Unreachable,
    /// The connection broke before the response arrived, so the call may have been executed.
    Unknown,
}
