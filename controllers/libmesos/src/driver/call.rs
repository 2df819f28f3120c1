//! Calls to the master or the agent, and their outcomes.

/// Maximum number of retries of a call when the master does not recognise the call's stream ID.
const STALE_RETRIES_MAX: u32 = 3;

/// Maximum number of retries of a call after a server error. The backoffs add up to more than ten
/// seconds, enough for a leader election.
const FAILURE_RETRIES_MAX: u32 = 10;

/// A task launched by an ACCEPT call. If the outcome of the call is unknown, the driver reconciles
/// the task.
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
    /// The name of the call type in the protobuf enum `Call.Type`.
    pub(super) name: &'static str,
    /// The number of the call type in the protobuf enum `Call.Type`.
    pub(super) number: u64,
}

impl CallType {
    /// Creates a call type.
    pub(super) const fn new(name: &'static str, number: u64) -> Self {
        Self { name, number }
    }
}

/// A call to the master or the agent. The framework or executor ID is added when the call is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DriverCall {
    /// The call's type.
    pub(crate) kind: CallType,
    /// The encoded `Call`, which may lack its IDs and its type.
    pub(crate) body: Vec<u8>,
    /// Whether the call is safe to send twice.
    pub(crate) is_idempotent: bool,
    /// The tasks that the call launches.
    pub(crate) launches: Vec<LaunchedTask>,
    /// Number of times that a master did not recognise the stream ID of this call.
    stale_count: u32,
    /// Number of times that a master responded to this call with a server error.
    failure_count: u32,
}

impl DriverCall {
    /// Creates an idempotent call.
    pub(super) fn new(kind: CallType, body: Vec<u8>) -> Self {
        Self {
            kind,
            body,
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

    /// Records that the server did not recognise the stream ID. Returns whether the call may be
    /// retried.
    pub(super) fn retry_after_stale(&mut self) -> bool {
        self.stale_count += 1;
        self.stale_count <= STALE_RETRIES_MAX
    }

    /// Records a server error. Returns whether the call is idempotent and has retries left.
    pub(super) fn retry_after_failure(&mut self) -> bool {
        self.failure_count += 1;
        self.is_idempotent && self.failure_count <= FAILURE_RETRIES_MAX
    }

    /// Approximate memory use in bytes.
    pub(super) fn size(&self) -> usize {
        64 + self.body.len()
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
