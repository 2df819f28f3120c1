//! Retries a transaction until its outcome is known.

use bytes::Bytes;
use http::{Request, header};
use kube::client::Body;
use manifests::bundle::{Transaction, TransactionResult};
use tokio::time::Instant;

use super::ambient::fresh_id;
use super::exchange::{open, read};
use crate::backoff::Backoff;
use crate::error::{ApiRequestError, FailureStatus, chain};
use crate::transaction::{TransactionAttempts, TransactionOutcome, UnresolvedTransaction};

/// Posts a transaction to `path` (`transaction::PATH`, with an optional query) until a server
/// applies or rejects it, or `should_retry` returns false. All attempts share one request id, so it
/// is applied at most once. An id is generated if the transaction has none.
pub async fn submit(
    client: &kube::Client,
    path: &str,
    mut transaction: Transaction,
    mut backoff: Backoff,
    should_retry: impl Fn(&UnresolvedTransaction) -> bool + Send,
) -> TransactionOutcome {
    transaction.request_id.get_or_insert_with(fresh_id);
    let body = match serde_json::to_vec(&transaction) {
        Ok(body) => Bytes::from(body),
        Err(error) => {
            return TransactionOutcome::Refused(FailureStatus::read(
                400,
                error.to_string().as_bytes(),
            ));
        }
    };
    let (mut attempts, began) = (TransactionAttempts::default(), Instant::now());
    loop {
        let refused = match post(client, path, body.clone()).await {
            Ok(result) => return TransactionOutcome::Applied(result),
            Err(refused) => refused,
        };
        let doubt = match attempts.failed(refused, began.elapsed()) {
            Ok(doubt) => doubt,
            Err(judgement) => return TransactionOutcome::Refused(judgement),
        };
        if !should_retry(&doubt) {
            return TransactionOutcome::Unknown(doubt);
        }
        tracing::debug!(error = %chain(&doubt.last), "transaction outcome unknown; retrying");
        backoff.sleep().await;
    }
}

async fn post(
    client: &kube::Client,
    path: &str,
    body: Bytes,
) -> Result<TransactionResult, ApiRequestError> {
    let request = Request::post(path)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body))
        .map_err(kube::Error::HttpError)?;
    let response = read(open(client, request).await?).await?;
    Ok(serde_json::from_slice(&response).map_err(kube::Error::SerdeError)?)
}

#[cfg(test)]
mod tests;
