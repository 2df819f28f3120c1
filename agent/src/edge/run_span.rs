//! The tracing span of a run. The servers log the same fields, so one search follows a task through all logs.

use stoa_runtime::RunId;
use tokio::task::JoinHandle;
use tracing::{Instrument, Span, debug_span};

use crate::task::TaskManager;

/// Returns the span of the run of the task with this namespace and name.
pub(crate) fn named(id: &RunId, namespace: &str, name: &str) -> Span {
    debug_span!(
        "run",
        task = %format_args!("{namespace}/{name}"),
        uid = %id.uid(),
        attempt = id.attempt()
    )
}

/// Returns the span of one of the manager's runs. A run that it has forgotten has no name.
pub(crate) fn of(manager: &TaskManager, id: &RunId) -> Span {
    match manager.task_name(id) {
        Some((namespace, name)) => named(id, namespace, name),
        None => debug_span!("run", uid = %id.uid(), attempt = id.attempt()),
    }
}

/// Like [`tokio::spawn`], but the work stays in the current span.
pub(crate) fn spawn_in_span<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(work.in_current_span())
}
