//! A watch that must never be interrupted: it must deliver every revision once, in order, on one
//! connection.

use std::time::Duration;

use bytes::Bytes;
use stoa_store::Revision;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::node::wire::NodeReadMode;
use crate::node::{StoreNodeClient, StoreNodeWatch};
use crate::{TestError, TestResult, error};

/// Timeout for a watch to catch up after writes stop.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// A watch on all keys of one replica.
#[derive(Debug)]
pub(crate) struct ContinuousWatch {
    name: String,
    position: watch::Receiver<Revision>,
    task: JoinHandle<TestError>,
}

impl ContinuousWatch {
    /// Starts watching from the replica's current revision.
    ///
    /// # Errors
    /// Fails if the replica does not respond.
    pub(crate) async fn start(name: &str, client: &StoreNodeClient) -> TestResult<Self> {
        let here = client
            .list(Bytes::new(), NodeReadMode::Stale, 0, None)
            .await?;
        let watch = client.watch(here.revision).await?;
        let (progress, position) = watch::channel(here.revision);
        Ok(Self {
            name: name.to_owned(),
            position,
            task: tokio::spawn(follow(watch, progress)),
        })
    }

    /// Checks that the watch is still running.
    ///
    /// # Errors
    /// Fails if it was interrupted or delivered a wrong revision.
    pub(crate) async fn check(&mut self) -> TestResult<()> {
        if !self.task.is_finished() {
            return Ok(());
        }
        let error = (&mut self.task).await?;
        Err(error.context(&format!("the watch on `{}`", self.name)))
    }

    /// Waits until the watch has reached this revision.
    ///
    /// # Errors
    /// Fails on timeout, or if it was interrupted or delivered a wrong revision.
    pub(crate) async fn finish(mut self, upto: Revision) -> TestResult<()> {
        let mut position = self.position.clone();
        let reached = position.wait_for(|seen| *seen >= upto);
        let reached = tokio::time::timeout(CATCH_UP_TIMEOUT, reached).await;
        let is_there = matches!(&reached, Ok(Ok(_)));
        drop(reached);
        self.check().await?;
        error::ensure(is_there, || {
            let seen = *self.position.borrow();
            format!("the watch on `{}` is at {seen}, not at {upto}", self.name)
        })
    }
}

impl Drop for ContinuousWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Follows the watch until an error occurs.
async fn follow(mut watch: StoreNodeWatch, progress: watch::Sender<Revision>) -> TestError {
    loop {
        let changes = match watch.next().await {
            Ok(changes) => changes,
            Err(error) => return error.into(),
        };
        for change in changes {
            let seen = *progress.borrow();
            if change.revision != seen + 1 {
                let revision = change.revision;
                return TestError::new(format!("revision {revision} came after revision {seen}"));
            }
            progress.send_replace(change.revision);
        }
    }
}
