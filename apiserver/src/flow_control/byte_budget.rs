//! Counts the bytes that wait in memory for one client to read them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use tokio::sync::Notify;

/// A number of bytes with a limit. A charge always succeeds, because its bytes exist already. Their
/// producer waits, or its queue is closed.
#[derive(Debug)]
pub(crate) struct ByteBudget {
    used: AtomicUsize,
    limit: usize,
    has_space: Notify,
}

/// Bytes that count towards a budget until this is dropped.
#[derive(Debug)]
pub(crate) struct ByteCharge {
    budget: Arc<ByteBudget>,
    bytes: usize,
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: ByteCharge,
}

impl ByteBudget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit,
            has_space: Notify::new(),
        })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used() > self.limit
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> ByteCharge {
        self.used.fetch_add(bytes, SeqCst);
        ByteCharge {
            budget: Arc::clone(self),
            bytes,
        }
    }

    /// Returns the same bytes, which count until their last part is dropped.
    pub(super) fn attach(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let _charge = self.charge(bytes.len());
        Bytes::from_owner(ChargedBytes { bytes, _charge })
    }

    pub(super) async fn wait_for_space(&self) {
        loop {
            let has_space = self.has_space.notified();
            if !self.is_exceeded() {
                return;
            }
            has_space.await;
        }
    }
}

impl Drop for ByteCharge {
    fn drop(&mut self) {
        let ByteBudget {
            used,
            limit,
            has_space,
        } = &*self.budget;
        let before = used.fetch_sub(self.bytes, SeqCst);
        if before > *limit && before - self.bytes <= *limit {
            has_space.notify_waiters();
        }
    }
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
