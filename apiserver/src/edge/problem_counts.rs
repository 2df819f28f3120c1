//! Counts the list of problems for `/readyz` and `/metrics`, so that they and the alerts say what
//! `stoa why -A` says. The counts name no object, since their readers may read none.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::codec;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

/// How long a reader waits for new counts before it takes the last ones.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The least time between two counts.
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The pause after a count, as a multiple of its duration. It keeps counting at 2 % of one CPU.
const PAUSE_FACTOR: u32 = 50;

/// After this time, the counts are of little use, whatever they cost.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// The reason that stands for a list that could not be made.
const NOT_CHECKED: &str = "NotChecked";

/// The number of objects that have a problem with one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProblemCount {
    pub(crate) level: String,
    pub(crate) reason: String,
    pub(crate) count: u64,
}

#[derive(Debug)]
pub(crate) struct ProblemCountCache {
    latest: watch::Sender<Vec<ProblemCount>>,
    /// When the next count is due. It is locked during a count.
    due: Arc<Mutex<Instant>>,
}

impl Default for ProblemCountCache {
    fn default() -> Self {
        Self {
            latest: watch::Sender::default(),
            due: Arc::new(Mutex::new(Instant::now())),
        }
    }
}

impl ProblemCountCache {
    /// Returns the latest counts. Only a reader causes a count, so a cluster without one does no work.
    pub(crate) async fn current(
        &self,
        count: impl Future<Output = Option<Value>> + Send + 'static,
    ) -> Vec<ProblemCount> {
        if let Ok(mut due) = Arc::clone(&self.due).try_lock_owned()
            && *due <= Instant::now()
        {
            let latest = self.latest.clone();
            let counting = tokio::spawn(async move {
                let started = Instant::now();
                latest.send_replace(decode(count.await));
                let pause = started.elapsed().saturating_mul(PAUSE_FACTOR);
                *due = Instant::now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
            });
            tokio::time::timeout(WAIT_MAX, counting).await.ok();
        }
        self.latest.borrow().clone()
    }
}

fn decode(body: Option<Value>) -> Vec<ProblemCount> {
    // No counts would look like a healthy cluster.
    body.and_then(|body| codec::from_value(&body).ok())
        .unwrap_or_else(|| {
            vec![ProblemCount {
                level: "Degraded".to_owned(),
                reason: NOT_CHECKED.to_owned(),
                count: 1,
            }]
        })
}
