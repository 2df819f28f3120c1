//! Requests to subresources of Stoa's API that `kube` has no method for.

use http::Request;
use kube::{Client, Error};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use stoa_client::transaction::WrittenObjects;
use stoa_client::{Backoff, TransactionOutcome};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::{API_VERSION, Offer, Refusal};
use tokio_util::task::task_tracker::TaskTrackerToken;

const JSON: &str = "application/json";
const JSON_PATCH: &str = "application/json-patch+json";

/// The removal of the first item of `list` in a task's status, provided that the item's `field`
/// still equals `value`.
#[derive(Debug)]
pub(crate) struct Dequeue {
    pub(crate) task: String,
    pub(crate) list: &'static str,
    pub(crate) field: &'static str,
    pub(crate) value: String,
    /// Dropped once the removal has been stored, or has failed.
    pub(crate) _pending: TaskTrackerToken,
}

impl Dequeue {
    fn patch(&self) -> Value {
        let first = format!("/status/{}/0", self.list);
        json!([
            {"op": "test", "path": format!("{first}/{}", self.field), "value": self.value},
            {"op": "remove", "path": first},
        ])
    }
}

/// A client for offer and task subresources in one namespace.
#[derive(Clone)]
pub struct SubresourceClient {
    client: Client,
    namespace: String,
}

impl std::fmt::Debug for SubresourceClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SubresourceClient")
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

impl SubresourceClient {
    /// Creates a client for a namespace.
    #[must_use]
    pub fn new(client: Client, namespace: &str) -> Self {
        Self {
            client,
            namespace: namespace.to_owned(),
        }
    }

    /// Declines an offer.
    ///
    /// # Errors
    /// 404 or 409 if the offer no longer exists.
    pub async fn decline(&self, offer: &str, refusal: &Refusal) -> Result<Offer, Error> {
        self.send("POST", &format!("offers/{offer}/decline"), JSON, refusal)
            .await
    }

    /// Records what a framework has acknowledged on this stream.
    ///
    /// # Errors
    /// 422 if another stream has replaced it. That may have recorded more.
    pub(crate) async fn record_acknowledged(
        &self,
        framework: &str,
        stream: &str,
        revision: u64,
    ) -> Result<(), Error> {
        let patch = json!([
            {"op": "test", "path": "/status/connection/stream", "value": stream},
            {"op": "add", "path": "/status/acknowledgedRevision", "value": revision},
        ]);
        let path = format!("frameworks/{framework}/status");
        let sent = self.send::<IgnoredAny>("PATCH", &path, JSON_PATCH, &patch);
        sent.await.map(drop)
    }

    /// Applies one removal.
    ///
    /// # Errors
    /// 404 if the task no longer exists, 422 if the first item is a different one.
    pub(crate) async fn dequeue(&self, removal: &Dequeue) -> Result<(), Error> {
        let path = format!("tasks/{}/status", removal.task);
        let sent = self
            .send::<IgnoredAny>("PATCH", &path, JSON_PATCH, &removal.patch())
            .await;
        sent.map(drop)
    }

    /// Applies removals in one transaction. Returns false if it is not known to have succeeded.
    pub(crate) async fn dequeue_all(&self, removals: &[Dequeue]) -> bool {
        let operation = |removal: &Dequeue| TransactionOperation {
            target: TransactionTarget {
                api_version: API_VERSION.to_owned(),
                resource: "tasks".to_owned(),
                namespace: Some(self.namespace.clone()),
                name: removal.task.clone(),
            },
            subresource: Some("status".to_owned()),
            verb: TransactionVerb::Patch,
            body: removal.patch(),
        };
        let transaction = Transaction::new(Vec::new(), removals.iter().map(operation).collect());
        let path = stoa_client::transaction::PATH;
        let backoff = Backoff::constant(0);
        let outcome = stoa_client::submit_as::<WrittenObjects>(
            &self.client,
            path,
            transaction,
            backoff,
            |_| false,
        );
        matches!(outcome.await, TransactionOutcome::Applied(_))
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        media: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(Error::SerdeError)?;
        let request = Request::builder()
            .method(method)
            .uri(format!(
                "/apis/{API_VERSION}/namespaces/{}/{path}",
                self.namespace
            ))
            .header("Content-Type", media)
            .body(body)
            .map_err(Error::HttpError)?;
        stoa_client::request(&self.client, request).await
    }
}

/// Returns the HTTP status code of an error, or 0 if there was no response.
#[must_use]
pub fn status_code(error: &Error) -> u16 {
    if let Error::Api(status) = error {
        status.code
    } else {
        0
    }
}
