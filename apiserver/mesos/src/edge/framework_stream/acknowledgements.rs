//! Stores a framework's acknowledgements, as its session decides.

use std::time::Duration;

use super::FrameworkStream;
use super::writes::SessionWrite;
use crate::edge::now_ms;
use crate::edge::subresources::{Dequeue, SubresourceClient};

/// Minimum interval between two writes of the Framework. Each costs all replicas a log entry, and makes
/// other writers of the Framework conflict.
const INTERVAL: Duration = Duration::from_millis(50);

/// How long a new stream waits until the acknowledgements of the previous one are stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl FrameworkStream {
    /// Runs forever.
    pub(super) async fn store_acknowledgements(&self, client: &SubresourceClient) {
        loop {
            self.has_acknowledgements.notified().await;
            let writes = self.lock_session().take_acknowledgement_writes(now_ms());
            self.queue_removals(writes.removals);
            let Some(revisions) = writes.revisions else {
                continue;
            };
            let written = client.record_acknowledged(&self.framework, &self.stream, revisions);
            let written = written.await.inspect_err(|error| {
                tracing::debug!(%error, self.framework, "cannot record acknowledgements together");
            });
            let stored = written.ok().and_then(|it| it.status?.acknowledged);
            self.update_session(|session| session.on_revisions_written(stored, now_ms()));
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Waits until the acknowledgements are stored, so that the next stream does not resend their
    /// updates. After the timeout it may, which Mesos allows.
    pub(in crate::edge) async fn flush_acknowledgements(&self) {
        // The lock makes a concurrent flush wait for these removals too.
        self.update_session(|session| {
            self.queue_removals(session.take_final_removals());
            None
        });
        self.pending_removals.close();
        _ = tokio::time::timeout(FLUSH_TIMEOUT, self.pending_removals.wait()).await;
    }

    fn queue_removals(&self, removals: Vec<(String, Vec<String>)>) {
        for (task, uuids) in removals {
            self.queue_write(SessionWrite::Dequeue(Dequeue {
                task,
                list: "updates",
                field: "uuid",
                values: uuids,
                _pending: self.pending_removals.token(),
            }));
        }
    }
}
