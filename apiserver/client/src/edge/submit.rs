//! Retries a transaction until its outcome is known.

use bytes::Bytes;
use http::{Request, header};
use kube::client::Body;
use serde::Serialize;
use stoa_manifests::bundle::Transaction;
use tokio::time::Instant;

use super::ambient::new_uuid;
use super::exchange::{open, read_body};
use crate::backoff::Backoff;
use crate::error::{ApiRequestError, FailureStatus, error_chain};
use crate::transaction::{
    TransactionAttempts, TransactionOutcome, TransactionResponseBody, UnresolvedTransaction,
};

/// Posts a transaction to `path` (`transaction::PATH`, with an optional query) until a server
/// applies or rejects it, or `should_retry` returns false. All attempts share one request id, so it
/// is applied at most once. An id is generated if the transaction has none.
pub async fn submit(
    client: &kube::Client,
    path: &str,
    transaction: Transaction,
    backoff: Backoff,
    should_retry: impl Fn(&UnresolvedTransaction) -> bool + Send,
) -> TransactionOutcome {
    submit_as(client, path, transaction, backoff, should_retry).await
}

/// Like [`submit`], but decodes the result as `R`: any type that implements `Deserialize`, or
/// `transaction::WrittenObjects`.
pub async fn submit_as<R: TransactionResponseBody>(
    client: &kube::Client,
    path: &str,
    mut transaction: Transaction<impl Serialize>,
    mut backoff: Backoff,
    should_retry: impl Fn(&UnresolvedTransaction) -> bool + Send,
) -> TransactionOutcome<R> {
    transaction.request_id.get_or_insert_with(new_uuid);
    let body = match serde_json::to_vec(&transaction) {
        Ok(body) => Bytes::from(body),
        Err(error) => {
            return TransactionOutcome::Rejected(FailureStatus::from_response(
                400,
                error.to_string().as_bytes(),
            ));
        }
    };
    let mut attempts = TransactionAttempts::default();
    let started = Instant::now();
    loop {
        let failure = match post(client, path, body.clone()).await {
            Ok(result) => return TransactionOutcome::Applied(result),
            Err(failure) => failure,
        };
        let unresolved = match attempts.record_failure(failure, started.elapsed()) {
            Ok(unresolved) => unresolved,
            Err(rejection) => return TransactionOutcome::Rejected(rejection),
        };
        if !should_retry(&unresolved) {
            return TransactionOutcome::Unknown(unresolved);
        }
        tracing::debug!(error = %error_chain(&unresolved.last_error), "transaction outcome unknown; retrying");
        backoff.sleep().await;
    }
}

async fn post<R: TransactionResponseBody>(
    client: &kube::Client,
    path: &str,
    body: Bytes,
) -> Result<R, ApiRequestError> {
    let request = Request::post(path)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body))
        .map_err(kube::Error::HttpError)?;
    let response = read_body(open(client, request).await?).await?;
    let json = str::from_utf8(&response).map_err(serde::de::Error::custom);
    Ok(json.and_then(R::decode).map_err(kube::Error::SerdeError)?)
}

#[cfg(test)]
mod tests;
