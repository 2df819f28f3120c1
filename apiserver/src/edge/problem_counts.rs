//! Counts the list of problems for `/readyz` and `/metrics`, so that they and the alerts say what
//! `stoa why -A` says. The counts name no object, since their readers may read none.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::context::ApiContext;
use super::handlers::explanations;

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

/// Returns the latest counts. Only a reader causes a count, so a cluster without one does no work.
pub(crate) async fn current(context: &Arc<ApiContext>) -> Vec<ProblemCount> {
    let cache = &context.problem_counts;
    if let Ok(mut due) = Arc::clone(&cache.due).try_lock_owned()
        && *due <= Instant::now()
    {
        let context = Arc::clone(context);
        let counting = tokio::spawn(async move {
            let started = Instant::now();
            let counts = count(&context).await;
            context.problem_counts.latest.send_replace(counts);
            let pause = started.elapsed().saturating_mul(PAUSE_FACTOR);
            *due = Instant::now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
        });
        tokio::time::timeout(WAIT_MAX, counting).await.ok();
    }
    cache.latest.borrow().clone()
}

async fn count(context: &Arc<ApiContext>) -> Vec<ProblemCount> {
    let body = explanations::count_problems(context).await;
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
