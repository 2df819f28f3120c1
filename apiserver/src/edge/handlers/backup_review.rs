//! `POST namespaces/NS/backupreviews`. Few users may read every kind, or the loaded images. Without this
//! route, their backups could not know that they are whole.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::Response;
use stoa_manifests::wire::BackupReview;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_registry::read::ReadRevision;

use crate::edge::archive_files::images;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;

pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    JsonBody(mut review): JsonBody<BackupReview>,
) -> Result<Response, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;

    let registry = context.engine.registry();
    review.resources.retain(|(group, plural)| {
        let resource = registry.by_plural(group, plural);
        // Only an extension server knows whether its own resources have objects.
        let Some(resource) = resource.filter(|resource| resource.namespaced) else {
            return true;
        };
        let prefix = keys::list_prefix(&resource, info.path.namespace.as_deref());
        view.keys(&prefix).next().is_some()
    });
    let loaded = BTreeSet::from_iter(images::list(&context).into_iter().map(|image| image.name));
    review.images.retain(|name| loaded.contains(name));
    response::object(200, &review)
}
