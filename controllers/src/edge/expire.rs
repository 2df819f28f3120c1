//! Deletes expired Events once a minute. The first list also shows the core what earlier leaders stored.

use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use kube::{Client, Error};
use stoa_client::Api;
use stoa_manifests::bundle::TransactionOperation;
use tokio::sync::mpsc;

use super::clock::wall_now;
use super::fence::Fence;
use super::send::{Deposed, submit};
use crate::effect::BatchResponse;
use crate::event::Event as CoreEvent;
use crate::expiry::{EventAge, delete_expired};
use crate::task_events::inherited::StoredEvent;
use crate::write_operation::WriteOperation;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Page size for listing Events.
const PAGE_SIZE: u32 = 500;

/// Deletions per transaction. Kept small so that other writes are not delayed.
const BATCH_SIZE: usize = 256;

/// Deletes expired Events periodically, until this controller run is superseded. `request_id`
/// generates the request id of each transaction.
pub(super) async fn sweep(
    client: Client,
    fence: Fence,
    inbox: mpsc::Sender<CoreEvent>,
    request_id: impl Fn(u64) -> String + Send,
) {
    let mut number = 0;
    let mut is_first = true;
    loop {
        match list_events(&client, is_first).await {
            Ok((events, stored)) => {
                if std::mem::take(&mut is_first) {
                    // If the channel is closed, the loop has ended.
                    inbox.send(CoreEvent::StoredEvents(stored)).await.ok();
                }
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

/// Returns the ages of all Events and, `with_content`, those that the controllers have stored.
async fn list_events(
    client: &Client,
    with_content: bool,
) -> Result<(Vec<EventAge>, Vec<StoredEvent>), Error> {
    let api: Api<Event> = Api::all(client.clone());
    let mut params = ListParams::default().limit(PAGE_SIZE);
    let mut events = Vec::new();
    let mut stored = Vec::new();
    loop {
        let page = api.list(&params).await?;
        events.extend(page.items.iter().map(EventAge::from_event));
        if with_content {
            stored.extend(page.items.into_iter().filter_map(StoredEvent::from_event));
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok((events, stored)),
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
