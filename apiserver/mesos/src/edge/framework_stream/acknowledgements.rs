//! Stores a framework's acknowledgements, as its session decides.

use std::time::Duration;

use tokio::time::Instant;

use super::FrameworkStream;
use super::writes::SessionWrite;
use crate::edge::now_ms;
use crate::edge::subresources::{Dequeue, SubresourceClient};

/// Minimum interval between two writes of the Framework. Each costs all replicas a log entry, and makes
/// other writers of the Framework conflict. No update waits for it: it only bounds how many are
/// repeated after a crash of this server.
const REVISION_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which removals are collected while the framework keeps acknowledging updates.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which acknowledgements are looked at while some are not stored.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a new stream waits until the acknowledgements of the previous one are stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl FrameworkStream {
    /// Runs forever.
    pub(super) async fn store_acknowledgements(&self, client: &SubresourceClient) {
        let mut next_write = Instant::now();
        loop {
            let writes = self.lock_session().take_acknowledgement_writes(now_ms());
            let Some(writes) = writes else {
                self.has_acknowledgements.notified().await;
                continue;
            };
            self.queue_removals(writes.removals);
            let Some(revision) = writes.revision else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            if Instant::now() < next_write {
                tokio::time::sleep(BUSY_INTERVAL).await;
                continue;
            }

            let written = client.record_acknowledged(&self.framework, &self.stream, revision);
            let written = written.await.inspect_err(|error| {
                tracing::debug!(%error, self.framework, "cannot record acknowledgements together");
            });
            let stored = written.ok().and_then(|it| it.status?.acknowledged_revision);
            self.lock_session().on_revision_written(stored);
            next_write = Instant::now() + REVISION_INTERVAL;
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
        // The next stream need not wait for these.
        let trims = self.lock_session().take_final_trims();
        self.queue_removals(trims);
    }

    pub(super) fn queue_due_trims(&self) {
        let trims = self.lock_session().take_trims(now_ms());
        self.queue_removals(trims);
    }

    fn queue_removals(&self, removals: Vec<(String, String)>) {
        for (task, uuid) in removals {
            self.queue_write(SessionWrite::Dequeue(Dequeue {
                task,
                list: "updates",
                field: "uuid",
                value: uuid,
                _pending: self.pending_removals.token(),
            }));
        }
    }
}
