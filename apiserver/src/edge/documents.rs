//! Discovery and OpenAPI documents, cached until the registry changes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use stoa_objects::openapi::{self, OpenApiDocument};
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_objects::{discovery, order};
use tokio::task::spawn_blocking;

/// A document that is built on first use, once for all who await a clone. It has megabytes, so neither
/// building it nor waiting for it may occupy a worker of the runtime.
type LazyDocument<T> = Shared<BoxFuture<'static, Result<T, StatusError>>>;

/// The documents of one version of the registry.
#[derive(Debug)]
pub(crate) struct Documents {
    pub(super) hash: u64,
    /// Aggregated discovery of the core group and of all others.
    pub(super) core: Bytes,
    pub(super) groups: Bytes,
    pub(super) openapi_v2_json: LazyDocument<Bytes>,
    pub(super) openapi_v2_protobuf: LazyDocument<Bytes>,
    pub(super) openapi_v3: LazyDocument<Arc<Vec<OpenApiDocument>>>,
    /// The last that were built for an earlier registry.
    earlier_v3: Arc<Vec<OpenApiDocument>>,
}

impl Documents {
    pub(super) fn new(registry: &Arc<ResourceRegistry>, previous: Option<&Self>) -> Self {
        let earlier_v3 = previous.map(Self::last_built_v3).unwrap_or_default();
        Self {
            hash: registry.hash(),
            core: order::to_json_line(&discovery::aggregated(registry, true)),
            groups: order::to_json_line(&discovery::aggregated(registry, false)),
            openapi_v2_json: lazy(registry, |it| {
                Bytes::from(openapi::v2_document(it).to_string())
            }),
            openapi_v2_protobuf: lazy(registry, |it| {
                Bytes::from(openapi::protobuf::encode_v2(&openapi::v2_document(it)))
            }),
            earlier_v3: Arc::clone(&earlier_v3),
            openapi_v3: lazy(registry, move |it| {
                Arc::new(openapi::documents(it, &earlier_v3))
            }),
        }
    }

    fn last_built_v3(&self) -> Arc<Vec<OpenApiDocument>> {
        let own = self.openapi_v3.peek().and_then(|it| it.as_ref().ok());
        Arc::clone(own.unwrap_or(&self.earlier_v3))
    }

    pub(super) fn etag(&self) -> String {
        format!("\"{:016X}\"", self.hash)
    }
}

fn lazy<T: Clone + Send + 'static>(
    registry: &Arc<ResourceRegistry>,
    build: impl FnOnce(&ResourceRegistry) -> T + Send + 'static,
) -> LazyDocument<T> {
    let registry = Arc::clone(registry);
    let built = async move {
        let outcome = spawn_blocking(move || build(&registry)).await;
        outcome.map_err(StatusError::internal)
    };
    built.boxed().shared()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use stoa_objects::registry::ResourceDescriptor;

    use super::*;

    fn resource(group: &str, kind: &str) -> Arc<ResourceDescriptor> {
        Arc::new(ResourceDescriptor {
            group: group.into(),
            version: "v1".into(),
            kind: kind.into(),
            plural: "widgets".into(),
            ..ResourceDescriptor::default()
        })
    }

    fn registry(resources: &[&Arc<ResourceDescriptor>]) -> Arc<ResourceRegistry> {
        let resources = resources.iter().copied().cloned().collect();
        Arc::new(ResourceRegistry::new(resources, 0))
    }

    #[tokio::test]
    async fn a_build_leaves_the_worker_free_and_outlives_its_first_request() {
        let (finish, finished) = std::sync::mpsc::channel();
        let document = lazy(&registry(&[]), move |_| {
            finished.recv_timeout(Duration::from_secs(60))
        });
        assert_eq!(document.clone().now_or_never(), None);
        assert_eq!(document.clone().now_or_never(), None);
        finish.send("built").unwrap();
        assert_eq!(document.await, Ok(Ok("built")));
    }

    #[tokio::test]
    async fn only_the_document_of_a_changed_group_is_built_again() {
        let kept = resource("a.example", "Kept");
        let first = Documents::new(&registry(&[&kept, &resource("b.example", "Old")]), None);
        let before = first.openapi_v3.clone().await.unwrap();
        let unread = Documents::new(&registry(&[&kept]), Some(&first));
        let changed = registry(&[&kept, &resource("b.example", "New")]);
        let after = Documents::new(&changed, Some(&unread))
            .openapi_v3
            .await
            .unwrap();
        assert_eq!(after[0].text.as_ptr(), before[0].text.as_ptr());
        assert_eq!(after[1].text, openapi::documents(&changed, &[])[1].text);
        assert_ne!(after[1].hash, before[1].hash);
    }
}
