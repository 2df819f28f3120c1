//! Submits transactions, retrying until the outcome is known.

use kube::Client;
use stoa_client::transaction::{PATH, WrittenObjects};
use stoa_client::{Backoff, TransactionOutcome};
use stoa_manifests::bundle::{Transaction, TransactionGuard};

use crate::effect::BatchResponse;
use crate::write_operation::WriteOperation;

/// This controller run was superseded: another replica is the leader, or a newer run has started.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Deposed;

/// Submits the operations as one transaction with these guards, retrying until the outcome is
/// known.
pub(super) async fn submit(
    client: &Client,
    guards: &[TransactionGuard],
    request_id: String,
    operations: &[WriteOperation],
) -> Result<BatchResponse, Deposed> {
    submit_to(client, PATH, guards, request_id, operations).await
}

/// Like [`submit`], for a path that may have a query.
pub(super) async fn submit_to(
    client: &Client,
    path: &str,
    guards: &[TransactionGuard],
    request_id: String,
    operations: &[WriteOperation],
) -> Result<BatchResponse, Deposed> {
    let transaction = Transaction {
        request_id: Some(request_id),
        ..Transaction::new(guards.to_vec(), Vec::new()).borrowing(operations)
    };
    let backoff = Backoff::exponential(20, 1_000);
    match stoa_client::submit_as::<WrittenObjects>(client, path, transaction, backoff, |_| true)
        .await
    {
        TransactionOutcome::Applied(result) => Ok(BatchResponse::Applied(result.into_vec())),
        TransactionOutcome::Rejected(denial) if denial.is_guard_failure() => Err(Deposed),
        TransactionOutcome::Rejected(denial) => Ok(BatchResponse::Rejected(denial.into())),
        TransactionOutcome::Unknown(doubt) => unreachable!("controllers never give up: {doubt:?}"),
    }
}
