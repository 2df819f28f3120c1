//! Reports task statuses to the servers, one transaction per batch.

use serde_json::{Value, json};
use stoa_client::transaction::{PATH, UnresolvedTransaction, WrittenObject, WrittenObjects};
use stoa_client::{Backoff, TransactionOutcome, error_chain, submit_as};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::API_VERSION;
use stoa_runtime::RunId;
use tokio::sync::mpsc;
use tracing::{debug, info};

use crate::edge::run_span;
use crate::task::{Event, ReportResponse, StatusReport};

/// Maximum backoff while no server responds. The statuses of tasks that finish in the meantime are
/// sent in the next batch.
const BACKOFF_MAX_MS: u64 = 2_000;

/// Maximum number of attempts to send a batch while the servers respond that they are busy. If they
/// stay busy for longer than a leader election takes, a single status may be the cause. That status
/// must not block the rest of the batch.
const BUSY_TRIES: u32 = 5;

/// Sends batches until the channel closes, and returns each report's result as an event. The task
/// manager retries rejected reports with backoff.
pub(crate) async fn run(
    client: kube::Client,
    mut batches: mpsc::Receiver<Vec<StatusReport>>,
    events: mpsc::Sender<Event>,
) {
    while let Some(batch) = batches.recv().await {
        let responses = submit_batch(&client, batch).await;
        for (report, response) in &responses {
            debug!(
                parent: &run_span::named(&report.id, &report.namespace, &report.name),
                state = ?report.state(),
                ?response,
                "status reported"
            );
        }
        if events
            .send(Event::ReportResponses(responses))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// A status update that can be sent to the servers.
pub(crate) trait StatusUpdate {
    /// Returns the transaction operation that writes the status.
    fn operation(&self) -> TransactionOperation;
}

/// Sends a batch of statuses as one transaction. If the servers reject the transaction, splits the
/// batch in half and retries each half. This isolates one bad status among hundreds in a few steps.
pub(crate) async fn submit_batch<S: StatusUpdate>(
    client: &kube::Client,
    batch: Vec<S>,
) -> Vec<(S, ReportResponse)> {
    let mut responses = Vec::with_capacity(batch.len());
    let mut parts = vec![batch];
    let mut busy_max = BUSY_TRIES;
    while let Some(mut part) = parts.pop() {
        match send(client, &part, busy_max).await {
            Ok(versions) => {
                let taken = versions
                    .into_iter()
                    .map(|version| ReportResponse::Stored { version });
                responses.extend(part.into_iter().zip(taken));
            }
            Err(_rejected) if part.len() > 1 => {
                let rest = part.split_off(part.len() / 2);
                parts.extend([rest, part]);
                busy_max = 1;
            }
            Err(response) => {
                responses.extend(part.into_iter().map(|report| (report, response.clone())))
            }
        }
    }
    responses
}

/// Retries one transaction until the servers apply it, reject it, or have responded `busy_max`
/// times that they are busy. Returns the new resourceVersion of each object.
async fn send<S: StatusUpdate>(
    client: &kube::Client,
    batch: &[S],
    busy_max: u32,
) -> Result<Vec<u64>, ReportResponse> {
    let operations = batch.iter().map(S::operation).collect();
    let transaction = Transaction::new(Vec::new(), operations);
    let backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
    let should_retry = |unresolved: &UnresolvedTransaction| {
        // Log only at debug level, because the heartbeat loop already logs unreachable servers.
        debug!(error = %error_chain(&unresolved.last_error), "cannot report task statuses; retrying");
        unresolved.responses < busy_max
    };
    let (code, message) = match submit_as(client, PATH, transaction, backoff, should_retry).await {
        TransactionOutcome::Applied(result) => return resource_versions(result, batch.len()),
        TransactionOutcome::Rejected(denial) => (denial.code, denial.message),
        TransactionOutcome::Unknown(unresolved) => (
            unresolved.last_error.code().unwrap_or(0),
            unresolved.last_error.to_string(),
        ),
    };
    let statuses = batch.len();
    if code == 409 {
        // Another writer was first, which is routine for a pilot.
        debug!(message, statuses, "a status report was stale");
    } else {
        info!(code, message, statuses, "a status report was rejected");
    }
    Err(match code {
        404 => ReportResponse::Gone,
        409 => ReportResponse::Stale,
        _ => ReportResponse::Refused { message },
    })
}

fn resource_versions(result: WrittenObjects, wanted: usize) -> Result<Vec<u64>, ReportResponse> {
    let versions: Option<Vec<u64>> = result
        .into_vec()
        .iter()
        .map(WrittenObject::version)
        .collect();
    // The write succeeded even if the response has no resourceVersions. The task watch then
    // delivers the new versions.
    versions
        .filter(|versions| versions.len() == wanted)
        .ok_or(ReportResponse::Stale)
}

impl StatusUpdate for StatusReport {
    fn operation(&self) -> TransactionOperation {
        status_patch(
            &self.namespace,
            &self.name,
            &self.id,
            self.precondition(),
            &self.status,
        )
    }
}

/// Builds a merge patch of a task's status. The task's UID and resourceVersion are preconditions,
/// so that the status of one run is never written to a task that now has another run.
pub(crate) fn status_patch(
    namespace: &str,
    name: &str,
    run: &RunId,
    version: Option<u64>,
    status: &Value,
) -> TransactionOperation {
    let mut metadata = json!({"uid": run.uid()});
    if let Some(version) = version {
        metadata["resourceVersion"] = version.to_string().into();
    }
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: "tasks".to_owned(),
            namespace: Some(namespace.to_owned()),
            name: name.to_owned(),
        },
        subresource: Some("status".to_owned()),
        verb: TransactionVerb::Patch,
        body: json!({"metadata": metadata, "status": status}),
    }
}
