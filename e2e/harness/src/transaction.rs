//! Writes many objects of `stoa.dev/v1` in transactions.

use futures::{StreamExt, TryStreamExt};
use serde_json::Value;
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::API_VERSION;

use crate::{TestResult, connect, error, objects};

/// Transactions in flight.
pub(crate) const CONCURRENT_WRITES: usize = 4;

/// Builds a transaction operation: a create, or a patch of a subresource.
#[must_use]
pub fn operation(
    resource: &str,
    name: &str,
    subresource: Option<&str>,
    body: Value,
) -> TransactionOperation {
    let namespace = (resource != "agents").then(|| objects::NAMESPACE.to_owned());
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: resource.to_owned(),
            namespace,
            name: name.to_owned(),
        },
        subresource: subresource.map(str::to_owned),
        verb: match subresource {
            Some(_) => TransactionVerb::Patch,
            None => TransactionVerb::Create,
        },
        body,
    }
}

/// Commits the operations as one transaction.
///
/// # Errors
/// Fails unless the response is 2xx.
pub async fn commit(
    client: &kube::Client,
    operations: Vec<TransactionOperation>,
) -> TestResult<()> {
    let body = serde_json::to_vec(&Transaction::new(Vec::new(), operations))?;
    let path = "/apis/stoa.dev/v1/transactions";
    let response = connect::send_body(client, "POST", path, "application/json", body).await?;
    error::ensure(response.status.is_success(), || {
        format!("{} {}", response.status, response.text())
    })
}

/// Commits each batch as a transaction, several at a time.
///
/// # Errors
/// Fails as soon as one does.
pub async fn write_all(
    client: &kube::Client,
    batches: Vec<Vec<TransactionOperation>>,
) -> TestResult<()> {
    let writes = futures::stream::iter(batches).map(|batch| commit(client, batch));
    writes
        .buffer_unordered(CONCURRENT_WRITES)
        .try_collect()
        .await
}
