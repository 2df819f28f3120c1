//! Files from which the store reads values that are not in memory.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::faults::{Faults, Point};

/// Memory of an object beside its value, roughly.
const ITEM_BYTES: u64 = 100;
/// Values get at least one part in five of the memory for objects.
const VALUES_MIN_DIVISOR: u64 = 5;

/// Memory left for values, when `items` objects may take `bytes_max` in all.
pub(crate) fn value_budget(bytes_max: u64, items: usize) -> u64 {
    let left = bytes_max.saturating_sub(items as u64 * ITEM_BYTES);
    left.max(bytes_max / VALUES_MIN_DIVISOR)
}

/// A file that can be read at any offset.
pub(crate) trait ReadAt: Send + Sync {
    /// Fills the buffer from this offset. Blocks.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Fills as much of the buffer as the file has, and returns how much. Blocks.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Number of reads. Only tests count them.
    #[cfg(test)]
    fn reads(&self) -> u64 {
        0
    }
}

/// A value on disk cannot be read, or its checksum is wrong. The reader cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the value at byte {offset} of {file} cannot be relied on: {reason}. Restart this replica: it checks its checkpoints, sets \
     a damaged one aside and goes on from the other one and the log"
)]
pub struct ValueReadError {
    file: String,
    offset: u64,
    reason: String,
}

impl ValueReadError {
    /// Unwinds the reader's task, which cannot return the error. The replica has already been
    /// notified.
    pub(crate) fn unwind(self) -> ! {
        std::panic::resume_unwind(Box::new(self))
    }
}

impl From<ValueReadError> for io::Error {
    fn from(error: ValueReadError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The store calls it when a value cannot be read, before the reader gets the error.
pub(crate) type OnValueReadError = Arc<dyn Fn(&ValueReadError) + Send + Sync>;

/// One open file of a checkpoint.
pub(crate) struct ValueFile {
    file: Box<dyn ReadAt>,
    name: String,
    owner: u64,
    faults: Faults,
    on_read_error: OnValueReadError,
}

impl ValueFile {
    /// `owner` is the generation that the file belongs to.
    pub(crate) fn new(
        file: Box<dyn ReadAt>,
        name: String,
        owner: u64,
        faults: Faults,
        on_read_error: OnValueReadError,
    ) -> Arc<Self> {
        Arc::new(Self {
            file,
            name,
            owner,
            faults,
            on_read_error,
        })
    }

    pub(crate) fn owner(&self) -> u64 {
        self.owner
    }

    /// Appends the value if its checksum is right, and nothing otherwise. Blocks.
    pub(crate) fn append(
        &self,
        offset: u64,
        len: usize,
        to: &mut Vec<u8>,
        is_valid: impl FnOnce(&[u8]) -> bool,
    ) -> Result<(), ValueReadError> {
        let before = to.len();
        to.resize(before + len, 0);
        let read = self
            .faults
            .hit(Point::ValueRead)
            .and_then(|_honest| self.file.read_exact_at(&mut to[before..], offset));
        let reason = match read {
            Ok(()) if is_valid(&to[before..]) => return Ok(()),
            Ok(()) => "it does not match its checksum".to_owned(),
            Err(error) => error.to_string(),
        };
        to.truncate(before);
        let error = ValueReadError {
            file: self.name.clone(),
            offset,
            reason,
        };
        (self.on_read_error)(&error);
        Err(error)
    }
}

impl ValueFile {
    /// Up to `len` bytes from this offset, unchecked; nothing when the file cannot be read. Blocks.
    pub(crate) fn read_ahead(&self, offset: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        let honest = self.faults.hit(Point::ValueRead);
        let read = honest.and_then(|_honest| self.file.read_at(&mut bytes, offset));
        bytes.truncate(read.unwrap_or(0));
        bytes
    }
}

impl fmt::Debug for ValueFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ValueFile").field(&self.name).finish()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn values_get_the_memory_that_keys_leave() {
        for (bytes_max, items, values) in [
            (1_000, 0, 1_000),
            (1_000, 3, 700),
            (1_000, 9, 200),
            (1_000, 1_000_000, 200),
            (0, 3, 0),
        ] {
            assert_eq!(
                value_budget(bytes_max, items),
                values,
                "{bytes_max} {items}"
            );
        }
    }

    /// A file in memory, and how often it was read.
    #[derive(Clone)]
    struct InMemory(Arc<(Vec<u8>, AtomicU64)>);

    impl ReadAt for InMemory {
        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            if self.read_at(buffer, offset)? == buffer.len() {
                Ok(())
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
        }

        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            let (content, reads) = &*self.0;
            reads.fetch_add(1, Ordering::Relaxed);
            let rest = content
                .get(usize::try_from(offset).unwrap()..)
                .unwrap_or_default();
            let len = rest.len().min(buffer.len());
            buffer[..len].copy_from_slice(&rest[..len]);
            Ok(len)
        }

        fn reads(&self) -> u64 {
            self.0.1.load(Ordering::Relaxed)
        }
    }

    impl ValueFile {
        /// A file with this content.
        pub(crate) fn in_memory(content: &[u8], owner: u64) -> Arc<Self> {
            let name = "memory".to_owned();
            let faults = Faults::default();
            let file = InMemory(Arc::new((content.to_vec(), AtomicU64::new(0))));
            Self::new(Box::new(file), name, owner, faults, Arc::new(|_error| {}))
        }

        /// How often it was read.
        pub(crate) fn reads(&self) -> u64 {
            self.file.reads()
        }
    }
}
