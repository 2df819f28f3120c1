//! `GET .../frameworks/NAME/scores`: where the allocator would allow and prefer the framework's pending tasks.

use axum::response::Response;
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};

use super::resources::RequestInfo;
use crate::edge::context::ApiContext;
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response;
use crate::engine::launch_review::ScoreRequest;

pub(super) fn serves(path: &ResourcePath) -> bool {
    path.subresource.as_deref() == Some("scores")
        && (&*path.group, &*path.version, &*path.resource) == (GROUP, VERSION, "frameworks")
}

pub(super) async fn handle(
    context: &ApiContext,
    info: &RequestInfo,
) -> Result<Response, StatusError> {
    let key = info
        .path
        .namespace
        .as_deref()
        .zip(info.path.name.as_deref());
    let (namespace, name) = key.ok_or_else(StatusError::no_such_resource)?;
    let frameworks = GroupResource::new(GROUP, "frameworks");
    if info.verb != "get" {
        return Err(StatusError::method_not_allowed(&frameworks, info.verb));
    }
    let key = keys::object(GROUP, "frameworks", Some(namespace), name);
    if context.store().view().get(&key).is_none() {
        return Err(StatusError::not_found(&frameworks, name));
    }
    let all_agents = match info.params.other("agents") {
        None | Some("offered") => false,
        Some("all") => true,
        Some(other) => {
            let text = format!("agents is {other:?}, but must be `offered` or `all`");
            return Err(StatusError::bad_request(text));
        }
    };
    let request = ScoreRequest {
        namespace,
        name,
        all_agents,
    };
    let scores = context.engine.scores(request).await?;
    Ok(response::bytes(200, "application/json", scores))
}
