//! The JSON messages of a Stoa server's `/stoa/state` and `/stoa/log`, which keep the data of
//! `org.apache.mesos.state.*` and `org.apache.mesos.Log`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Size limit of a variable or a log entry, as on the server.
pub(crate) const VALUE_BYTES_MAX: usize = 4 << 20;

/// The body of a request.
#[derive(Debug, Serialize)]
pub(crate) struct StorageEnvelope<'a> {
    /// The name of the State or Log.
    pub(crate) store: &'a str,
    pub(crate) call: &'a StorageCall<'a>,
}

/// A call. Each is safe to repeat after a lost response.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StorageCall<'a> {
    /// Returns a [`VersionedValue`], or null.
    Fetch { name: &'a str },
    /// Replaces the version `expected`. Returns a [`StorageWriteResult`].
    Store {
        name: &'a str,
        expected: &'a str,
        version: &'a str,
        value: &'a Base64Bytes,
    },
    /// Returns a [`StorageWriteResult`].
    Expunge { name: &'a str, expected: &'a str },
    /// Returns a list of strings.
    Names,
    /// Fences the previous writer. Returns a [`WriterTerm`].
    Elect,
    /// Returns a [`StorageWriteResult`].
    Write {
        writer: &'a str,
        position: u64,
        action: &'a WriterAction,
    },
    /// Returns a [`PositionRange`].
    Bounds,
    /// Returns the first [`EntryPage`] of an inclusive range.
    Read { from: u64, to: u64 },
}

impl StorageCall<'_> {
    pub(crate) fn path(&self) -> &'static str {
        match self {
            Self::Fetch { .. } | Self::Store { .. } | Self::Expunge { .. } | Self::Names => {
                "/stoa/state"
            }
            Self::Elect | Self::Write { .. } | Self::Bounds | Self::Read { .. } => "/stoa/log",
        }
    }
}

/// What a writer adds to a log.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum WriterAction {
    Append(Base64Bytes),
    /// Removes the positions before this one.
    Truncate(u64),
}

/// The response to a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StorageWriteResult {
    Applied,
    /// The variable has another version, or the log has another writer.
    Stale,
    /// There is no variable to expunge.
    Absent,
}

/// One version of a variable.
#[derive(Debug, Deserialize)]
pub(crate) struct VersionedValue {
    pub(crate) version: String,
    pub(crate) value: Base64Bytes,
}

/// The ID of an elected writer, and the last position of its log.
#[derive(Debug, Deserialize)]
pub(crate) struct WriterTerm {
    pub(crate) writer: String,
    pub(crate) ending: u64,
}

/// The first and the last position of a log.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct PositionRange {
    pub(crate) beginning: u64,
    pub(crate) ending: u64,
}

/// Entries with their positions, and the position at which to continue.
#[derive(Debug, Deserialize)]
pub(crate) struct EntryPage {
    pub(crate) entries: Vec<(u64, Base64Bytes)>,
    pub(crate) next: u64,
}

/// Bytes that JSON holds in base64.
#[derive(Debug, Default)]
pub(crate) struct Base64Bytes(pub(crate) Vec<u8>);

impl Serialize for Base64Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(Self).map_err(serde::de::Error::custom)
    }
}
