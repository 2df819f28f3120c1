//! A log with one elected writer. Positions are those of Mesos's replicated log: position 0 holds
//! no entry, and a truncation takes a position but is not an entry.
//!
//! Each record is a value whose key is its position. Another value, the head, names the writer and
//! the bounds. Every write also replaces the head, so an election fences writes in flight.

use k8s_openapi::ByteString;
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::codec;

use super::layout::{StorageLayout, StoredValue, StoredValueHeader};
use super::{StorageOutcome, StoragePlan, StorageRefusal};

/// The key of the head. Its tag is the writer, and its data the bounds in JSON.
pub(crate) const HEAD_KEY: &str = "head";

const APPEND_TAG: &str = "append";
const TRUNCATE_TAG: &str = "truncate";

/// A page of a read ends after this many positions or bytes, which bounds its time and memory.
const PAGE_POSITIONS_MAX: u64 = 64;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A call to a Log.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) enum LogCall {
    /// Replaces the writer. Returns a [`LogElection`].
    Elect,
    /// Returns a [`StorageOutcome`].
    Write(LogWrite),
    /// Returns the [`LogBounds`].
    Bounds,
    /// Returns the first [`LogReadPage`] of an inclusive range.
    Read { from: u64, to: u64 },
}

/// A record for the next position. The writer names the position, so that the server recognises a
/// repeated request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogWrite {
    pub(crate) writer: String,
    pub(crate) position: u64,
    pub(crate) action: LogAction,
}

/// What a record does.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LogAction {
    Append(ByteString),
    /// Removes the positions before this one.
    Truncate(u64),
}

/// The response to an election.
#[derive(Debug, Serialize)]
pub(crate) struct LogElection {
    pub(crate) writer: String,
    pub(crate) ending: u64,
}

/// The first and the last position that can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogBounds {
    pub(crate) beginning: u64,
    pub(crate) ending: u64,
}

/// The entries from the start of a range up to the position `next`, exclusive.
#[derive(Debug, Serialize)]
pub(crate) struct LogReadPage {
    entries: Vec<(u64, ByteString)>,
    next: u64,
    #[serde(skip)]
    last: u64,
}

/// The head of a log. The default is that of a log that never had a writer.
#[derive(Debug, Default)]
pub(crate) struct StoredLogHead {
    header: Option<StoredValueHeader>,
    pub(crate) bounds: LogBounds,
}

impl StoredLogHead {
    pub(crate) fn parse(
        layout: &StorageLayout,
        value: StoredValue,
    ) -> Result<Self, StorageRefusal> {
        let bounds = codec::from_slice(&value.data).ok();
        let damaged = || StorageRefusal::Damaged(layout.object_name(HEAD_KEY, 0));
        Ok(Self {
            bounds: bounds.ok_or_else(damaged)?,
            header: Some(value.header),
        })
    }

    /// Returns the operations that replace the head, provided that it has not changed.
    pub(crate) fn replace(
        &self,
        layout: &StorageLayout,
        writer: &str,
        bounds: LogBounds,
    ) -> Result<Vec<TransactionOperation>, StorageRefusal> {
        let data = serde_json::to_vec(&bounds).expect("two numbers always serialize");
        layout.put(HEAD_KEY, writer, &data, self.header.as_ref())
    }

    pub(crate) fn plan_write(
        &self,
        layout: &StorageLayout,
        write: &LogWrite,
    ) -> Result<StoragePlan, StorageRefusal> {
        let position = write.position;
        let LogBounds { beginning, ending } = self.bounds;
        if self.header.as_ref().map(|head| &head.tag) != Some(&write.writer) {
            return Ok(StoragePlan::Respond(StorageOutcome::Stale));
        }
        if position == ending && position > 0 {
            return Ok(StoragePlan::Respond(StorageOutcome::Applied));
        }
        if ending.checked_add(1) != Some(position) {
            return Err(StorageRefusal::WrongPosition { position, ending });
        }
        let (tag, data, beginning) = match &write.action {
            LogAction::Append(data) => (APPEND_TAG, &data.0[..], beginning),
            LogAction::Truncate(to) => (TRUNCATE_TAG, &[][..], position.min(*to).max(beginning)),
        };
        let ending = position;
        let mut operations =
            self.replace(layout, &write.writer, LogBounds { beginning, ending })?;
        operations.extend(layout.put(&position.to_string(), tag, data, None)?);
        Ok(StoragePlan::Commit(operations))
    }
}

impl LogBounds {
    /// Returns an empty page for the inclusive range.
    pub(crate) fn start_read(self, from: u64, to: u64) -> Result<LogReadPage, StorageRefusal> {
        let problem = if to < from {
            "to < from"
        } else if from < self.beginning {
            "truncated position"
        } else if to > self.ending {
            "past end of log"
        } else {
            return Ok(LogReadPage {
                entries: Vec::new(),
                next: from.max(1),
                last: to.min(from.saturating_add(PAGE_POSITIONS_MAX - 1)),
            });
        };
        Err(StorageRefusal::BadRange(problem))
    }

    /// Returns the deletions of those objects that hold truncated positions.
    pub(crate) fn plan_cleanup(
        self,
        layout: &StorageLayout,
        objects: Vec<ObjectMeta>,
    ) -> Vec<TransactionOperation> {
        let delete = |object: ObjectMeta| {
            let position: u64 = StoredValueHeader::parse(&object).ok()?.key.parse().ok()?;
            if position >= self.beginning {
                return None;
            }
            Some(layout.delete_object(object.name?))
        };
        objects.into_iter().filter_map(delete).collect()
    }
}

impl LogReadPage {
    /// Returns the position to read next, or `None` once the page is complete.
    pub(crate) fn wanted(&self) -> Option<u64> {
        let bytes: usize = self.entries.iter().map(|(_, data)| data.0.len()).sum();
        (self.next <= self.last && bytes < PAGE_BYTES_MAX).then_some(self.next)
    }

    /// Adds the record at the wanted position.
    pub(crate) fn push(&mut self, record: StoredValue) {
        if record.header.tag == APPEND_TAG {
            self.entries.push((self.next, ByteString(record.data)));
        }
        self.next += 1;
    }
}
