//! Stores a framework's acknowledgements, as its session decides.

use std::time::Duration;

use super::FrameworkStream;
use crate::edge::subresources::SubresourceClient;
use crate::scheduler::session::SchedulerSession;

/// Interval between two writes of the Framework. Each costs all replicas a log entry, and makes other
/// writers of the Framework conflict. No update waits for it: it only bounds how many are repeated after
/// a crash of this server.
const REVISION_INTERVAL: Duration = Duration::from_millis(500);

/// How long a new stream waits until the acknowledgements of the previous one are stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl FrameworkStream {
    /// Records the acknowledged revision in the Framework. Runs forever.
    pub(super) async fn record_acknowledgements(&self, client: &SubresourceClient) {
        loop {
            tokio::time::sleep(REVISION_INTERVAL).await;
            let Some(revision) = self.with_session(SchedulerSession::revision_to_record) else {
                continue;
            };
            let written = client.record_acknowledged(&self.framework, &self.stream, revision);
            match written.await {
                Ok(()) => self.lock_session().on_revision_recorded(revision),
                Err(error) => {
                    tracing::debug!(%error, self.framework, "cannot record acknowledgements yet");
                }
            }
        }
    }

    /// Waits until the acknowledgements are stored, so that the next stream does not resend their
    /// updates. After the timeout it may, which Mesos allows.
    pub(in crate::edge) async fn flush_acknowledgements(&self) {
        // The lock makes a concurrent flush wait for these removals too.
        self.update_session(SchedulerSession::take_final_removals);
        self.pending_removals.close();
        _ = tokio::time::timeout(FLUSH_TIMEOUT, self.pending_removals.wait()).await;
    }
}
