//! How the files of an array's runs travel from an agent to a server, and what a client learns about
//! those that cannot be read.

use serde::{Deserialize, Serialize};

/// The body of a server's POST for the files of successful runs. The response is [`ArrayFilesFrame`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayFilesRequest {
    /// The namespace in which the server has authorized the request.
    pub namespace: String,
    /// The file or directory, with each run's sandbox at `/`.
    pub path: String,
    /// The runs.
    pub runs: Vec<PilotRuns>,
}

impl ArrayFilesRequest {
    /// The agent's route.
    pub const PATH: &str = "/v1/array-files";
}

/// Runs that took place in one pilot, and have the same number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PilotRuns {
    /// The pilot's uid.
    pub uid: String,
    /// The pilot's attempt.
    pub attempt: u32,
    /// The number of earlier runs of each index.
    pub run: u32,
    /// The indexes, such as `1,3-5`.
    pub indexes: String,
}

/// One line of JSON in an agent's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ArrayFilesFrame {
    /// This many bytes of tar entries follow the line.
    Entries(u32),
    /// The entries of some indexes are missing or incomplete.
    Unread(UnreadIndexes),
    /// The response is whole. Its entries have no end marker, so that another agent's can follow.
    End,
}

/// Indexes whose files cannot be read, or not all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadIndexes {
    /// The indexes, such as `1,3-5`.
    pub indexes: String,
    /// The cause.
    pub message: String,
}

impl UnreadIndexes {
    /// The last entry of an archive that is not whole. It has a JSON list of these, and is cut short so
    /// that every reader of tar fails.
    pub const ENTRY: &str = "FAILED";
}
