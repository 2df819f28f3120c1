//! `/apis/stoa.dev/v1/authorities`: the CA rotation endpoint, which `stoa auth rotate-ca` calls.

use axum::extract::State;
use axum::response::Response;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use crate::ambient;
use crate::edge::auth::agent_cas;
use crate::edge::auth::cert_rotation::{
    StoredRotation, read_rotation, server_progress, write_rotation,
};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody};
use crate::edge::transport::response;
use crate::pki::{CaRotation, CaRotationStage, lagging_servers};

/// How many user names an error message lists.
const NAMES_MAX: usize = 20;

/// Body of a request to finish.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FinishRotationRequest {
    /// Finish even though an agent, a server or a user lacks the new CA.
    force: bool,
}

/// Returns the rotation's status.
pub(crate) async fn show(State(context): ApiState) -> Result<Response, StatusError> {
    context.store().barrier().await?;
    Ok(response::value(200, &status(&context).await?))
}

pub(crate) async fn begin(State(context): ApiState) -> Result<Response, StatusError> {
    context.store().barrier().await?;
    start(&context).await?;
    Ok(response::value(200, &status(&context).await?))
}

/// Retires the old CA.
pub(crate) async fn finish(
    State(context): ApiState,
    JsonBody(finish): JsonBody<FinishRotationRequest>,
) -> Result<Response, StatusError> {
    context.store().barrier().await?;
    finish_rotation(&context, &finish).await?;
    Ok(response::value(200, &status(&context).await?))
}

/// Starts a rotation, unless one is in progress.
async fn start(context: &ApiContext) -> Result<(), StatusError> {
    let (earlier, revision) = match read_rotation(&context.authenticator) {
        None => (None, None),
        Some(StoredRotation { revision, content }) => {
            let content = content.map_err(StatusError::internal)?;
            if content.stage != CaRotationStage::Done {
                return Ok(());
            }
            (Some(content), Some(revision))
        }
    };
    if let Some(earlier) = &earlier
        && let Some((name, reason)) = servers_behind(context, earlier).await?.into_iter().next()
    {
        return Err(StatusError::conflict_text(format!(
            "server {name} has not finished the previous CA rotation: {reason}"
        )));
    }
    let now = context.cas.current();
    let now_s = context.cas.clock.issue_time(ambient::now_s())?;
    let change = CaRotation::begin(&now.serving, earlier.as_ref(), now_s);
    write_rotation(
        &context.authenticator,
        &change.map_err(StatusError::internal)?,
        revision,
    )
    .await?;
    tracing::info!("started a CA rotation");
    Ok(())
}

/// Makes the servers present their new certificates. After that the old CA is dropped.
async fn finish_rotation(
    context: &ApiContext,
    finish: &FinishRotationRequest,
) -> Result<(), StatusError> {
    let Some(change) = read_rotation(&context.authenticator) else {
        return Err(StatusError::conflict_text(
            "no CA rotation is in progress: start one with `stoa auth rotate-ca`",
        ));
    };
    let content = change.content.map_err(StatusError::internal)?;
    match content.stage {
        CaRotationStage::Trust => {
            let behind = servers_behind(context, &content).await?;
            let names = behind
                .into_iter()
                .map(|(name, reason)| format!("{name}: {reason}"));
            let names: Vec<String> = names.collect();
            return Err(StatusError::conflict_text(format!(
                "not all servers trust the new CA yet ({})",
                names.join("; ")
            )));
        }
        CaRotationStage::Show | CaRotationStage::Done => return Ok(()),
        CaRotationStage::Issue => {}
    }
    if !finish.force {
        check_all_have_new_ca(context, &content).await?;
    }
    write_rotation(
        &context.authenticator,
        &content.with_stage(CaRotationStage::Show),
        Some(change.revision),
    )
    .await
}

/// Fails with a 409 that lists the servers, agents and users that lack the new CA, if there are
/// any.
async fn check_all_have_new_ca(
    context: &ApiContext,
    change: &CaRotation,
) -> Result<(), StatusError> {
    let behind = servers_behind(context, change).await?.into_iter();
    let mut problems: Vec<String> = behind
        .map(|(name, reason)| format!("server {name} is behind ({reason}): start it or remove it"))
        .collect();
    let (late, count) = late_clients(context, change).await?;
    if count > 0 {
        let named = late.get(..NAMES_MAX).unwrap_or(&late).join(", ");
        problems.push(format!(
            "{count} agents and users have no credential of the new CA and would be locked out, such as \
             {named}: wait a minute for running agents, start those that are switched off or delete their \
             Agent objects, and replace kubeconfigs and tokens; a Pod gets a new token within an hour"
        ));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(StatusError::conflict_text(format!(
        "{}. `stoa auth rotate-ca --status` lists them, and --force finishes without them",
        problems.join("; ")
    )))
}

/// Returns the servers that have not reached the current stage, with the reasons.
async fn servers_behind(
    context: &ApiContext,
    change: &CaRotation,
) -> Result<Vec<(String, String)>, StatusError> {
    let members = context.store().members().await?;
    let members: Vec<String> = members.into_iter().map(|member| member.name).collect();
    Ok(lagging_servers(
        change,
        &members,
        &server_progress(&context.authenticator),
    ))
}

/// Returns all agents that lack the new CA, then the users that servers have seen with old
/// certificates, and a lower bound on their number.
async fn late_clients(
    context: &ApiContext,
    change: &CaRotation,
) -> Result<(Vec<String>, usize), StatusError> {
    // This server's memory is more recent than its record.
    let (mut users, mut count) = context.cas.late_users(NAMES_MAX, ambient::now_s());
    let mut reports = server_progress(&context.authenticator);
    let members = context.store().members().await?;
    let others = members.iter().filter(|one| one.api_addr != context.address);
    let others = others.filter_map(|one| reports.remove(&one.name));
    for progress in others.filter(|progress| progress.to == change.to) {
        count = count.max(progress.late_count);
        users.extend(progress.late);
    }
    users.sort();
    users.dedup();
    let mut names = Vec::new();
    // The recorded rotation does not apply to a cluster that was restored with different keys.
    if change.involves(&context.cas.current().serving) {
        names = agent_cas::without_ca(&context.store().view(), &change.to);
    }
    let count = names.len() + count.max(users.len());
    names.extend(users);
    Ok((names, count))
}

async fn status(context: &ApiContext) -> Result<Value, StatusError> {
    let mut shown = json!({"kind": "AuthorityChange", "apiVersion": "stoa.dev/v1", "metadata": {}});
    let Some(change) = read_rotation(&context.authenticator) else {
        return Ok(shown);
    };
    let content = change.content.map_err(StatusError::internal)?;
    let behind = servers_behind(context, &content).await?;
    let behind: Vec<Value> = behind
        .into_iter()
        .map(|(name, reason)| json!({"name": name, "reason": reason}))
        .collect();
    let (late, count) = late_clients(context, &content).await?;
    let began = i64::try_from(content.began_s).ok();
    let began = began.and_then(|began_s| Timestamp::from_second(began_s).ok());
    shown["status"] = json!({
        "stage": content.stage.as_str(), "from": content.from, "to": content.to,
        "beganAt": began.map(metadata::format_time), "behind": behind, "late": late, "lateCount": count,
    });
    Ok(shown)
}
