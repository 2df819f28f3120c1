//! The operations of State and Log, each as one or more calls.

use std::sync::Arc;

use super::{StorageFailure, StorageResult, StorageSession};
use crate::edge::system;
use crate::storage::{
    Base64Bytes, EntryPage, PositionRange, StorageCall, StorageWriteResult, VALUE_BYTES_MAX,
    VersionedValue, WriterAction, WriterTerm,
};

/// The contents of a Java `Variable`.
#[derive(Debug)]
pub(in crate::edge) struct StateVariable {
    pub(in crate::edge) name: String,
    /// The version that a store or an expunge expects.
    pub(in crate::edge) version: String,
    pub(in crate::edge) value: Arc<Base64Bytes>,
}

/// What an operation returns to Java.
#[derive(Debug, Clone)]
pub(in crate::edge) enum StorageOutput {
    /// A `Variable`, or `null` if a store was stale.
    Variable(Option<Arc<StateVariable>>),
    Boolean(bool),
    Names(Arc<Vec<String>>),
    Position(u64),
    Entries(Arc<Vec<(u64, Base64Bytes)>>),
}

impl StorageSession {
    /// A variable that does not exist is empty, and has a version that matches no other.
    pub(in crate::edge) fn fetch(&mut self, name: String) -> StorageResult {
        let found: Option<VersionedValue> = self.call(&StorageCall::Fetch { name: &name })?;
        let (version, value) = match found {
            Some(found) => (found.version, Arc::new(found.value)),
            None => (new_version(), Arc::default()),
        };
        let variable = StateVariable {
            name,
            version,
            value,
        };
        Ok(StorageOutput::Variable(Some(Arc::new(variable))))
    }

    pub(in crate::edge) fn store(&mut self, variable: &StateVariable) -> StorageResult {
        check_size(&variable.value)?;
        let stored = StateVariable {
            name: variable.name.clone(),
            version: new_version(),
            value: Arc::clone(&variable.value),
        };
        let result: StorageWriteResult = self.call(&StorageCall::Store {
            name: &stored.name,
            expected: &variable.version,
            version: &stored.version,
            value: &stored.value,
        })?;
        let is_stored = result == StorageWriteResult::Applied;
        Ok(StorageOutput::Variable(is_stored.then(|| Arc::new(stored))))
    }

    pub(in crate::edge) fn expunge(&mut self, variable: &StateVariable) -> StorageResult {
        let name = &variable.name;
        let expected = &variable.version;
        let result = self.call(&StorageCall::Expunge { name, expected })?;
        Ok(StorageOutput::Boolean(match result {
            StorageWriteResult::Applied => true,
            StorageWriteResult::Stale => false,
            // The attempt whose response was lost may have deleted it.
            StorageWriteResult::Absent => self.was_repeated,
        }))
    }

    pub(in crate::edge) fn names(&mut self) -> StorageResult {
        let names = self.call(&StorageCall::Names)?;
        Ok(StorageOutput::Names(Arc::new(names)))
    }

    pub(in crate::edge) fn elect(&mut self) -> StorageResult {
        let term: WriterTerm = self.call(&StorageCall::Elect)?;
        let ending = term.ending;
        self.term = Some(term);
        Ok(StorageOutput::Position(ending))
    }

    /// Writes the next position. A write whose outcome is unknown ends the writer's term, because
    /// that position may be taken.
    pub(in crate::edge) fn write(&mut self, action: &WriterAction) -> StorageResult {
        if let WriterAction::Append(data) = action {
            check_size(data)?;
        }
        let lost = || StorageFailure::Failed("Exclusive write promise lost".to_owned());
        let WriterTerm { writer, ending } = self.term.take().ok_or_else(lost)?;
        let position = ending + 1;
        let result: StorageWriteResult = self.call(&StorageCall::Write {
            writer: &writer,
            position,
            action,
        })?;
        if result != StorageWriteResult::Applied {
            return Err(lost());
        }
        let ending = position;
        self.term = Some(WriterTerm { writer, ending });
        Ok(StorageOutput::Position(position))
    }

    pub(in crate::edge) fn bound(&mut self, pick: fn(PositionRange) -> u64) -> StorageResult {
        let bounds = self.call(&StorageCall::Bounds)?;
        Ok(StorageOutput::Position(pick(bounds)))
    }

    pub(in crate::edge) fn read(&mut self, mut from: u64, to: u64) -> StorageResult {
        let mut entries = Vec::new();
        loop {
            let page: EntryPage = self.call(&StorageCall::Read { from, to })?;
            entries.extend(page.entries);
            if page.next > to {
                return Ok(StorageOutput::Entries(Arc::new(entries)));
            }
            from = page.next;
        }
    }
}

fn new_version() -> String {
    format!("{:032x}", u128::from_be_bytes(system::uuid()))
}

/// A server closes the connection on a request that is far too large, which would look like a
/// failure that is worth retrying.
fn check_size(Base64Bytes(bytes): &Base64Bytes) -> Result<(), StorageFailure> {
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(StorageFailure::Failed(format!(
            "the value has {} bytes, but at most {VALUE_BYTES_MAX} can be stored",
            bytes.len()
        )));
    }
    Ok(())
}
