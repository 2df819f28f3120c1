//! `GET .../frameworks/NAME/scores`: where the allocator would allow and prefer the framework's pending tasks.

use axum::extract::{Path, State};
use axum::response::Response;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};

use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::engine::local_allocator::ScoreRequest;

pub(crate) async fn handle(
    State(context): ApiState,
    Path((namespace, name)): Path<(String, String)>,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let frameworks = GroupResource::new(GROUP, "frameworks");
    let key = keys::object(GROUP, "frameworks", Some(&namespace), &name);
    if context.store().view().get(&key).is_none() {
        return Err(StatusError::not_found(&frameworks, &name));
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
        namespace: &namespace,
        name: &name,
        all_agents,
    };
    let scores = context.engine.scores(request).await?;
    Ok(response::bytes(200, "application/json", scores))
}
