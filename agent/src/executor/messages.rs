//! `FrameworkMessages`: the framework messages between an executor and its framework.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{Letter, TaskStatus};

/// The framework messages of one executor.
#[derive(Debug, Default)]
pub(super) struct FrameworkMessages {
    /// Messages to the framework that the servers have not stored yet.
    outbox: VecDeque<Letter>,
    /// Total size of `outbox`, in bytes.
    bytes: usize,
    /// IDs of messages that were delivered to the executor but may still be in the inbox of its
    /// stored status.
    delivered: BTreeSet<String>,
}

/// A patch of an executor's status, and the ID of the last message in it.
pub(super) type MessagePatch = (Value, Option<String>);

/// Size limit of the outbox in an executor's object. Further messages wait until the framework has
/// consumed some.
const OBJECT_BYTES_MAX: usize = 512 << 10;

/// JSON overhead of a message, besides its ID and data.
const OVERHEAD_BYTES: usize = 24;

/// Returns the size that a message takes up in the executor's Task object. For a short message, the
/// ID accounts for most of that size.
pub(super) const fn stored_size(message: &Letter) -> usize {
    message.id.len() + message.data.len() + OVERHEAD_BYTES
}

impl FrameworkMessages {
    /// Total size of the messages that the servers have not stored yet.
    pub(super) const fn pending_bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a message from the executor to its framework.
    pub(super) fn enqueue(&mut self, message: Letter) {
        self.bytes += stored_size(&message);
        self.outbox.push_back(message);
    }

    /// Records that a message was delivered to the executor. Returns false if it already had been.
    pub(super) fn mark_delivered(&mut self, message: &str) -> bool {
        self.delivered.insert(message.to_owned())
    }

    /// Returns the IDs of the messages delivered to the executor.
    pub(super) fn delivered(&self) -> impl Iterator<Item = &String> {
        self.delivered.iter()
    }

    /// Handles a new version of the executor's status.
    pub(super) fn observe(&mut self, current: &TaskStatus) {
        let inbox: BTreeSet<&str> = current
            .inbox
            .iter()
            .map(|message| message.id.as_str())
            .collect();
        self.delivered
            .retain(|message| inbox.contains(message.as_str()));
        // A write may have succeeded even though its response was lost.
        if let Some(last) = current.outbox.last() {
            self.on_stored(&last.id);
        }
    }

    /// Records that the servers have stored this message and all earlier ones.
    pub(super) fn on_stored(&mut self, id: &str) {
        if let Some(last) = self.outbox.iter().position(|message| message.id == id) {
            let bytes: usize = self
                .outbox
                .drain(..=last)
                .map(|message| stored_size(&message))
                .sum();
            self.bytes = self.bytes.saturating_sub(bytes);
        }
    }

    /// Returns the patch, if any, that removes delivered messages from the inbox and appends queued
    /// ones to the outbox.
    pub(super) fn next_patch(&self, current: &TaskStatus) -> Option<MessagePatch> {
        let mut patch = Map::new();
        let left = current.inbox.iter();
        let left: Vec<&Letter> = left
            .filter(|message| !self.delivered.contains(&message.id))
            .collect();
        if left.len() < current.inbox.len() {
            patch.insert("inbox".to_owned(), json!(left));
        }
        let mut messages: Vec<&Letter> = current.outbox.iter().collect();
        let mut bytes: usize = current.outbox.iter().map(stored_size).sum();
        let mut last = None;
        for message in &self.outbox {
            bytes += stored_size(message);
            if bytes > OBJECT_BYTES_MAX && !messages.is_empty() {
                break;
            }
            messages.push(message);
            last = Some(message.id.clone());
        }
        if last.is_some() {
            patch.insert("outbox".to_owned(), json!(messages));
        }
        (!patch.is_empty()).then_some((Value::Object(patch), last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(id: usize) -> Letter {
        Letter {
            id: format!("letter-{id}"),
            data: "aA==".to_owned(),
        }
    }

    #[test]
    fn many_short_messages_fit_into_their_object() {
        let mut messages = FrameworkMessages::default();
        (0..50_000).for_each(|id| messages.enqueue(message(id)));
        let (patch, last) = messages.next_patch(&TaskStatus::default()).unwrap();
        let bytes = patch.to_string().len();
        assert!(
            bytes > OBJECT_BYTES_MAX / 2 && bytes < 2 * OBJECT_BYTES_MAX,
            "{bytes}"
        );
        messages.on_stored(&last.unwrap());
        let sent = patch["outbox"].as_array().unwrap().len();
        let (next, _) = messages.next_patch(&TaskStatus::default()).unwrap();
        assert_eq!(next["outbox"][0]["id"], message(sent).id);
    }

    #[test]
    fn a_stored_message_is_not_resent_after_a_lost_response() {
        let mut messages = FrameworkMessages::default();
        (0..3).for_each(|id| messages.enqueue(message(id)));
        let current = TaskStatus {
            // The framework has the first one already.
            outbox: vec![message(1)],
            ..TaskStatus::default()
        };
        messages.observe(&current);
        let (patch, last) = messages.next_patch(&current).unwrap();
        assert_eq!(patch["outbox"], json!([message(1), message(2)]));
        assert_eq!(last, Some(message(2).id));
        messages.on_stored(&message(2).id);
        assert_eq!(
            (messages.pending_bytes(), messages.next_patch(&current)),
            (0, None)
        );
    }
}
