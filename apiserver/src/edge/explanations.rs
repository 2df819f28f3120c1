//! The interface to the crate that computes explanations, and the limits on their number.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use serde_json::Value;
use stoa_client::FailureStatus;
use tokio_util::sync::CancellationToken;

use crate::fair::FairQueueLimits;
use crate::flow_control::RequestLimiter;

/// Each `why` takes a thread, and may hold all Pods of a namespace.
const WHY_LIMITS: FairQueueLimits = FairQueueLimits {
    permits: 8,
    flow_permits: 4,
    waiting: 2_048,
    flow_waiting: 512,
};

/// Each `whatif` takes a core, and holds a copy of the cluster.
const WHAT_IF_LIMITS: FairQueueLimits = FairQueueLimits {
    permits: 1,
    flow_permits: 1,
    waiting: 4,
    flow_waiting: 2,
};

/// Each request that reads all rows of an array holds 64 bytes for each of up to a million indexes.
const ALL_ROWS_LIMITS: FairQueueLimits = FairQueueLimits {
    permits: 2,
    flow_permits: 1,
    waiting: 256,
    flow_waiting: 16,
};

/// Long enough for a cancelled `whatif` to end, when a user enters the next weight.
const WHAT_IF_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a caller wants explained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExplanationRequest {
    /// The state of an object.
    Why {
        /// The object's API path.
        path: String,
        /// The singular name of its kind, if the kind is stored.
        singular: Option<String>,
    },
    /// What needs attention.
    Problems {
        /// Without it, all namespaces in which the caller may list objects.
        namespace: Option<String>,
        /// Only the problems of the kind with this plural.
        resource: Option<String>,
    },
    /// How many objects have each problem of the whole cluster.
    ProblemCounts,
    /// The work that waits.
    Queue {
        /// Without it, all namespaces in which the caller may list objects.
        namespace: Option<String>,
        /// Only the work of this pool and its descendants.
        pool: Option<String>,
        /// The maximum number of items, or 0 for the default.
        limit: usize,
        /// If set, adds the timelines of the agents whose names contain this text.
        timeline: Option<String>,
    },
    /// The effect of a new weight.
    WhatIf {
        /// The pool's name.
        pool: String,
        /// The parameter `weight`, not yet parsed.
        weight: String,
    },
    /// What the command line would show of a Task, a TaskGroup or a Job, or would write to it.
    Work(WorkQuery),
}

/// A request for the subresource `plan`, `indexes`, `items` or `statistics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkQuery {
    /// The object's namespace.
    pub namespace: String,
    /// The plural of its kind.
    pub resource: String,
    /// Its name.
    pub name: String,
    /// The subresource.
    pub subresource: String,
    /// The parameter `limit`, or 0 for the default.
    pub limit: usize,
    /// The other parameters, not yet parsed.
    pub params: BTreeMap<String, String>,
}

impl WorkQuery {
    /// Whether the response may depend on every row of an array.
    pub(crate) fn reads_all_rows(&self) -> bool {
        self.subresource == "statistics"
            || self.params.contains_key("reason")
            || self.params.contains_key("host")
    }
}

/// Computes explanations.
pub trait ExplanationSource: std::fmt::Debug + Send + Sync {
    /// Returns the response body. The future has a thread of its own and may block, but must end
    /// soon after `cancelled`. `client` acts as the caller, and `server` may read everything.
    fn explain(
        &self,
        client: kube::Client,
        server: kube::Client,
        request: ExplanationRequest,
        cancelled: CancellationToken,
    ) -> LocalBoxFuture<'_, Result<Value, FailureStatus>>;
}

/// The source of explanations, and their permits.
///
/// An explanation holds no ordinary request permit, since its own reads would wait for those.
#[derive(Debug)]
pub(crate) struct ExplanationRoutes {
    pub(crate) source: Arc<dyn ExplanationSource>,
    pub(crate) why: Arc<RequestLimiter>,
    pub(crate) what_if: Arc<RequestLimiter>,
    pub(crate) all_rows: Arc<RequestLimiter>,
}

impl ExplanationRoutes {
    pub(crate) fn new(source: Arc<dyn ExplanationSource>, queue_timeout: Duration) -> Self {
        Self {
            source,
            why: RequestLimiter::new(WHY_LIMITS, queue_timeout),
            what_if: RequestLimiter::new(WHAT_IF_LIMITS, WHAT_IF_QUEUE_TIMEOUT),
            all_rows: RequestLimiter::new(ALL_ROWS_LIMITS, queue_timeout),
        }
    }
}
