//! Deletes expired Events once a minute.

use std::time::Duration;

use client::Api;
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use kube::{Client, Error};
use manifests::bundle::TransactionOperation;

use super::clock::wall_now;
use super::fence::Fence;
use super::send::{Deposed, submit};
use crate::effect::BatchResponse;
use crate::expiry::{EventAge, delete_expired};
use crate::write_operation::WriteOperation;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Page size for listing Events.
const PAGE_SIZE: u32 = 500;

/// Deletions per transaction. Kept small so that other writes are not delayed.
const BATCH_SIZE: usize = 256;

/// Deletes expired Events periodically, until this controller run is superseded. `request_id`
/// generates the request id of each transaction.
pub(super) async fn sweep(client: Client, fence: Fence, request_id: impl Fn(u64) -> String + Send) {
    let mut number = 0;
    loop {
        match list_event_ages(&client).await {
            Ok(events) => {
                for batch in delete_expired(events, wall_now().ms()).chunks(BATCH_SIZE) {
                    if delete(&client, &fence, &request_id, &mut number, batch.to_vec()).await
                        == Err(Deposed)
                    {
                        return;
                    }
                }
            }
            Err(error) => tracing::debug!(%error, "cannot list events"),
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}

async fn list_event_ages(client: &Client) -> Result<Vec<EventAge>, Error> {
    let api: Api<Event> = Api::all(client.clone());
    let mut params = ListParams::default().limit(PAGE_SIZE);
    let mut events = Vec::new();
    loop {
        let page = api.list(&params).await?;
        events.extend(page.items.iter().map(EventAge::from_event));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(events),
        }
    }
}

/// Deletes these Events, skipping any that changed since they were listed.
async fn delete(
    client: &Client,
    fence: &Fence,
    request_id: &(impl Fn(u64) -> String + Send),
    number: &mut u64,
    operations: Vec<TransactionOperation>,
) -> Result<(), Deposed> {
    let mut operations: Vec<_> = operations.into_iter().map(WriteOperation::Json).collect();
    while !operations.is_empty() {
        *number += 1;
        let sent = submit(client, fence.guards(), request_id(*number), &operations);
        match sent.await? {
            BatchResponse::Applied(_) => return Ok(()),
            BatchResponse::Rejected(rejection) => match rejection
                .operation_index
                .filter(|at| *at < operations.len())
            {
                Some(at) => _ = operations.remove(at),
                None => {
                    tracing::debug!(message = rejection.message, "cannot delete expired events");
                    return Ok(());
                }
            },
        }
    }
    Ok(())
}
