//! `POST namespaces/NS/backupreviews`. Few users may read every kind, or the loaded images. Without this
//! route, their backups could not know that they are whole.

use std::collections::BTreeSet;

use axum::extract::Request;
use axum::response::Response;
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_manifests::wire::BackupReview;
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_registry::read::ReadRevision;

use super::resources::RequestInfo;
use super::stoa_routes;
use crate::edge::archive_files::images;
use crate::edge::context::ApiContext;
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response;

pub(super) fn serves(path: &ResourcePath) -> bool {
    (&*path.group, &*path.version, &*path.resource) == (GROUP, VERSION, BackupReview::PLURAL)
        && path.namespace.is_some()
        && path.name.is_none()
}

pub(super) async fn handle(
    context: &ApiContext,
    info: &RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    if info.verb != "create" {
        let resource = GroupResource::new(GROUP, BackupReview::PLURAL);
        return Err(StatusError::method_not_allowed(&resource, info.verb));
    }
    let mut review: BackupReview = stoa_routes::read_json(context, request).await?;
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
    let loaded = BTreeSet::from_iter(images::list(context).into_iter().map(|image| image.name));
    review.images.retain(|name| loaded.contains(name));
    response::object(200, &review)
}
