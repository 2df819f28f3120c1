//! The framing of the logs of a pilot's indexes.

use serde::{Deserialize, Serialize};

/// One line of JSON in the response of `runhistories/log` for a pilot.
///
/// The runs come in the order of their index and then of their number. Each that the pilot has started
/// gets at least one header, even if it has no output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IndexLogHeader {
    /// This many bytes of a run's output follow the line.
    Output {
        /// The index.
        index: i32,
        /// The number of its earlier runs.
        run: u32,
        /// The length of the output.
        bytes: u32,
    },
    /// Output of a run is missing here.
    Gap {
        /// The index.
        index: i32,
        /// The number of its earlier runs.
        run: u32,
        /// What is missing, and why.
        message: String,
    },
    /// The response is whole.
    End,
}
