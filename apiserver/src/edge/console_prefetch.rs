//! Keeps the indexes of the console's first pages current, from the time that this server creates a
//! link or serves a session until the cluster has neither. Building them takes over a second with
//! 100,000 tasks.

use std::sync::Arc;
use std::time::Duration;

use stoa_manifests::kinds::GROUP;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;

use super::context::ApiContext;
use super::live::SharedIndex;
use crate::authn::session::SessionStage;
use crate::object_index::{ChangedKeys, ObjectIndex};
use crate::view::ViewRequest;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs forever.
pub(crate) async fn run(context: Arc<ApiContext>) {
    let exists = |stage: SessionStage| {
        let view = context.store().view();
        view.keys(stage.prefix().as_bytes()).next().is_some()
    };
    loop {
        context.authenticator.console_used.notified().await;
        while exists(SessionStage::Session) || exists(SessionStage::Link) {
            if let Err(failure) = update_indexes(&context).await {
                tracing::debug!(%failure, "cannot update the console's indexes; will retry");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn update_indexes(context: &ApiContext) -> Result<(), StatusError> {
    let resource = |plural| {
        let found = context.engine.registry().by_plural(GROUP, plural);
        found.ok_or_else(StatusError::no_such_resource)
    };
    let live = &context.live;
    let tasks = resource("tasks")?;
    let agents = resource("agents")?;
    update(context, live.agents.open_default(&agents, None)).await?;
    update(context, live.tasks.open_default(&tasks, None)).await?;
    let all = ViewRequest::parse(&Params::default(), &tasks)?.query;
    update(context, live.open_view(&tasks, None, &all)).await
}

async fn update<I: ObjectIndex>(
    context: &ApiContext,
    index: Arc<SharedIndex<I>>,
) -> Result<(), StatusError> {
    let changed = Some(ChangedKeys::Unknown);
    index
        .read(&context.engine, &context.live, changed, |_, _| ())
        .await
}
