//! Requests for the objects of one kind.
//!
//! The methods are those of `kube::Api`. That type compiles the request and the kind's decoder
//! again in each crate that uses it. This one shares the request, and decodes with
//! `stoa_manifests::codec`.

use std::fmt;
use std::marker::PhantomData;

use futures::future::BoxFuture;
use kube::api::{DeleteParams, GetParams, ListParams, ObjectList, Patch, PatchParams, PostParams};
use kube::core::{PartialObjectMeta, TypeMeta};
use kube::{Client, Error, Resource, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_manifests::codec;

use crate::path::{CollectionPath, checked_segment};
use crate::raw_objects::RawList;

/// The objects of the kind `K`, in one namespace or in all.
///
/// A name or a namespace that is empty, `.` or `..`, or has a `/`, yields a 404 without a request.
#[derive(Clone)]
pub struct Api<K> {
    client: Client,
    path: CollectionPath,
    kind: PhantomData<fn() -> K>,
}

type BuiltRequest = Result<http::Request<Vec<u8>>, kube::core::request::Error>;

impl<K: Resource<DynamicType = ()> + DeserializeOwned + Serialize + Clone> Api<K> {
    /// Addresses a cluster-scoped kind, or lists a kind in all namespaces.
    #[must_use]
    pub fn all(client: Client) -> Self {
        Self::new(client, None)
    }

    /// Addresses the objects in `namespace`.
    #[must_use]
    pub fn namespaced(client: Client, namespace: &str) -> Self {
        Self::new(client, Some(namespace))
    }

    fn new(client: Client, namespace: Option<&str>) -> Self {
        Self {
            client,
            path: CollectionPath::of::<K>(namespace),
            kind: PhantomData,
        }
    }

    /// Reads an object.
    pub async fn get(&self, name: &str) -> Result<K> {
        self.get_with(name, &GetParams::default()).await
    }

    /// Reads an object at the resource version in `params`.
    pub async fn get_with(&self, name: &str, params: &GetParams) -> Result<K> {
        let name = checked_segment("name", name)?;
        let request = self.path.requests()?.get(name, params);
        fetch(&self.client, request).await
    }

    /// Reads an object that may not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        if_found(self.get(name).await)
    }

    /// Reads an object's metadata at the resource version in `params`.
    pub async fn get_metadata_with(
        &self,
        name: &str,
        params: &GetParams,
    ) -> Result<PartialObjectMeta> {
        let name = checked_segment("name", name)?;
        let request = self.path.requests()?.get_metadata(name, params);
        fetch(&self.client, request).await
    }

    /// Reads the metadata of an object that may not exist.
    pub async fn get_metadata_opt(&self, name: &str) -> Result<Option<PartialObjectMeta>> {
        if_found(self.get_metadata_with(name, &GetParams::default()).await)
    }

    /// Lists objects.
    pub async fn list(&self, params: &ListParams) -> Result<ObjectList<K>> {
        decode_list(&send(&self.client, self.path.requests()?.list(params)).await?)
    }

    /// Lists the objects' metadata.
    pub async fn list_metadata(
        &self,
        params: &ListParams,
    ) -> Result<ObjectList<PartialObjectMeta>> {
        decode_list(&send(&self.client, self.path.requests()?.list_metadata(params)).await?)
    }

    /// Creates an object, and returns it as stored.
    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K> {
        fetch(
            &self.client,
            self.path.requests()?.create(params, encode(object)?),
        )
        .await
    }

    /// Replaces an object, and returns it as stored.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        let name = checked_segment("name", name)?;
        let request = self.path.requests()?.replace(name, params, encode(object)?);
        fetch(&self.client, request).await
    }

    /// Replaces an object's status, and returns the object as stored.
    pub async fn replace_status(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.replace_subresource("status", name, params, object)
            .await
    }

    /// Writes an object to one of its subresources, and returns it as stored.
    pub async fn replace_subresource(
        &self,
        subresource: &str,
        name: &str,
        params: &PostParams,
        object: &K,
    ) -> Result<K> {
        let name = checked_segment("name", name)?;
        let subresource = checked_segment("subresource", subresource)?;
        let request =
            self.path
                .requests()?
                .replace_subresource(subresource, name, params, encode(object)?);
        fetch(&self.client, request).await
    }

    /// Patches an object, and returns it as stored.
    pub async fn patch<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        let name = checked_segment("name", name)?;
        let request = self.path.requests()?.patch(name, params, patch);
        fetch(&self.client, request).await
    }

    /// Patches an object's status, and returns the object as stored.
    pub async fn patch_status<P: Serialize>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        let name = checked_segment("name", name)?;
        let request = self
            .path
            .requests()?
            .patch_subresource("status", name, params, patch);
        fetch(&self.client, request).await
    }

    /// Deletes an object, or starts its deletion.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<()> {
        let name = checked_segment("name", name)?;
        let request = self.path.requests()?.delete(name, params);
        send(&self.client, request).await.map(drop)
    }
}

impl<K> fmt::Debug for Api<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Api").field(&self.path.as_str()).finish()
    }
}

/// Sends a request and decodes the response, like `kube::Client::request`.
pub async fn request<T: DeserializeOwned>(
    client: &Client,
    request: http::Request<Vec<u8>>,
) -> Result<T> {
    fetch(client, Ok(request)).await
}

async fn fetch<T: DeserializeOwned>(client: &Client, request: BuiltRequest) -> Result<T> {
    codec::from_str(&send(client, request).await?).map_err(Error::SerdeError)
}

/// The future is boxed, so that it is compiled here and does not enlarge its callers' futures.
#[inline(never)]
fn send(client: &Client, request: BuiltRequest) -> BoxFuture<'_, Result<String>> {
    Box::pin(async {
        client
            .request_text(request.map_err(Error::BuildRequest)?)
            .await
    })
}

fn encode(object: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(object).map_err(Error::SerdeError)
}

fn decode_list<T: DeserializeOwned + Clone>(text: &str) -> Result<ObjectList<T>> {
    let list: RawList<'_> = codec::from_str(text).map_err(Error::SerdeError)?;
    let items = list
        .items
        .iter()
        .flatten()
        .map(|item| codec::from_str(item.get()));
    Ok(ObjectList {
        types: TypeMeta::default(),
        items: items.collect::<Result<_, _>>().map_err(Error::SerdeError)?,
        metadata: list.metadata,
    })
}

fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Api(status)) if status.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::mpsc;

    use k8s_openapi::api::core::v1::Secret;
    use kube::client::Body;

    use super::*;
    use crate::{Backoff, ObjectWatcher};

    #[tokio::test]
    async fn a_name_never_addresses_another_path() {
        let (sender, paths) = mpsc::channel();
        let server = tower::service_fn(move |request: http::Request<Body>| {
            sender.send(request.uri().path().to_owned()).unwrap();
            async { Ok::<_, Infallible>(http::Response::new(Body::from(b"{}".to_vec()))) }
        });
        let client = Client::new(server, "default");
        let api = |namespace| Api::<Secret>::namespaced(client.clone(), namespace);
        let delete = DeleteParams::default();
        for wrong in ["", ".", "..", "/", "a/status", "%2e"] {
            for (namespace, name) in [("a", wrong), (wrong, "a")] {
                let api = api(namespace);
                let error = api.delete(name, &delete).await.unwrap_err();
                assert!(error.to_string().contains("invalid name"), "{error}");
                assert_eq!(api.get_opt(name).await.unwrap(), None);
                let params = PatchParams::default();
                assert!(api.patch(name, &params, &Patch::Merge(())).await.is_err());
            }
            assert!(api(wrong).list(&ListParams::default()).await.is_err());
            let mut watcher =
                ObjectWatcher::<Secret>::selected(&client, Some(wrong), "", Backoff::constant(1));
            assert!(watcher.next().await.unwrap_err().is_not_found());
        }
        api("a#").delete("?b", &delete).await.unwrap();
        let sent: Vec<_> = paths.try_iter().collect();
        assert_eq!(sent, ["/api/v1/namespaces/a%23/secrets/%3Fb"]);
    }
}
