//! Requests to subresources of Stoa's API that `kube` has no method for.

use http::Request;
use kube::{Client, Error};
use manifests::kinds::{Offer, Refusal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const JSON: &str = "application/json";
const JSON_PATCH: &str = "application/json-patch+json";

/// A client for offer and task subresources in one namespace.
#[derive(Clone)]
pub struct SubresourceClient {
    client: Client,
    path: String,
}

impl std::fmt::Debug for SubresourceClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SubresourceClient")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl SubresourceClient {
    /// Creates a client for a namespace.
    #[must_use]
    pub fn new(client: Client, namespace: &str) -> Self {
        let path = format!(
            "/apis/{}/namespaces/{namespace}",
            manifests::kinds::API_VERSION
        );
        Self { client, path }
    }

    /// Declines an offer.
    ///
    /// # Errors
    /// 404 or 409 if the offer no longer exists.
    pub async fn decline(&self, offer: &str, refusal: &Refusal) -> Result<Offer, Error> {
        self.send("POST", &format!("offers/{offer}/decline"), JSON, refusal)
            .await
    }

    /// Removes the first item of `list` in a task's status, provided that the item's `field` still
    /// equals `value`.
    ///
    /// # Errors
    /// 404 if the task no longer exists, 422 if the first item is a different one.
    pub(crate) async fn dequeue(
        &self,
        task: &str,
        list: &str,
        field: &str,
        value: &str,
    ) -> Result<(), Error> {
        let first = format!("/status/{list}/0");
        let patch = json!([
            {"op": "test", "path": format!("{first}/{field}"), "value": value},
            {"op": "remove", "path": first},
        ]);
        let path = format!("tasks/{task}/status");
        self.send::<Value>("PATCH", &path, JSON_PATCH, &patch)
            .await
            .map(drop)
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
            .uri(format!("{}/{path}", self.path))
            .header("Content-Type", media)
            .body(body)
            .map_err(Error::HttpError)?;
        self.client.request(request).await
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
