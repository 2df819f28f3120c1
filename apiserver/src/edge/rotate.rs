//! `/apis/stoa.dev/v1/authorities`: replacing the cluster's authority. `stoa auth rotate-ca` asks here.

pub(crate) mod agents;

use axum::extract::Request;
use axum::response::Response;
use jiff::Timestamp;
use objects::metadata;
use objects::status::{Failure, Gr};
use serde::Deserialize;
use serde_json::{Value, json};

use super::context::Context;
use super::custody::{Change, read, standings, write};
use super::resources::Asked;
use super::{answer, extras};
use crate::ambient;
use crate::pki::{Stage, Succession, missing};

/// Names of users in a refusal.
const NAMED: usize = 20;

/// Body of a request to finish.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Finish {
    /// Do so although an agent, a server or a user lacks the new CA.
    force: bool,
}

/// GET shows the change, POST begins one, and POST to `new/finish` ends the time of the old authority.
pub(crate) async fn answer(
    context: &Context,
    asked: &Asked,
    request: Request,
) -> Result<Response, Failure> {
    let place = &asked.place;
    let sub = (place.name.as_deref(), place.subresource.as_deref());
    context.store().barrier().await?;
    match (asked.verb, sub) {
        ("list", (None, None)) => {}
        ("create", (None, None)) => begin(context).await?,
        ("create", (Some("new"), Some("finish"))) => {
            let finish: Finish = extras::json(context, request).await?;
            end(context, &finish).await?;
        }
        (verb, _) => {
            let gr = Gr::new(&place.group, &place.resource);
            return Err(Failure::method_not_allowed(&gr, verb));
        }
    }
    Ok(answer::value(200, &show(context).await?))
}

/// Begins a change, unless one is under way.
async fn begin(context: &Context) -> Result<(), Failure> {
    let (earlier, revision) = match read(context) {
        None => (None, None),
        Some(Change { revision, content }) => {
            let content = content.map_err(Failure::internal)?;
            if content.stage != Stage::Done {
                return Ok(());
            }
            (Some(content), Some(revision))
        }
    };
    if let Some(earlier) = &earlier
        && let Some((name, why)) = behind(context, earlier).await?.into_iter().next()
    {
        return Err(Failure::conflict_text(format!(
            "server {name} has not finished the change before: {why}"
        )));
    }
    let now = context.authority.now();
    let change = Succession::begin(&now.shown, earlier.as_ref(), ambient::now_s());
    write(context, &change.map_err(Failure::internal)?, revision).await?;
    tracing::info!("the cluster gets a new CA");
    Ok(())
}

/// Lets servers show their new certificates. After that the old authority is dropped.
async fn end(context: &Context, finish: &Finish) -> Result<(), Failure> {
    let Some(change) = read(context) else {
        return Err(Failure::conflict_text(
            "the CA is not being replaced: begin with `stoa auth rotate-ca`",
        ));
    };
    let content = change.content.map_err(Failure::internal)?;
    match content.stage {
        Stage::Trust => {
            let behind = behind(context, &content).await?;
            let names = behind
                .into_iter()
                .map(|(name, why)| format!("{name}: {why}"));
            let names: Vec<String> = names.collect();
            return Err(Failure::conflict_text(format!(
                "not all servers trust the new CA yet ({})",
                names.join("; ")
            )));
        }
        Stage::Show | Stage::Done => return Ok(()),
        Stage::Issue => {}
    }
    if !finish.force {
        ensure_nobody_is_late(context, &content).await?;
    }
    write(context, &content.at(Stage::Show), Some(change.revision)).await
}

/// Fails with 409, and names them, if servers, agents or users lack the new CA.
async fn ensure_nobody_is_late(context: &Context, change: &Succession) -> Result<(), Failure> {
    let behind = behind(context, change).await?.into_iter();
    let mut problems: Vec<String> = behind
        .map(|(name, why)| format!("server {name} is behind ({why}): start it or remove it"))
        .collect();
    let (late, count) = late(context, change).await?;
    if count > 0 {
        let named = late.get(..NAMED).unwrap_or(&late).join(", ");
        problems.push(format!(
            "{count} agents and users have no certificate of the new CA and would be locked out, such as \
             {named}: wait a minute for running agents, start those that are switched off or delete their \
             Agent objects, and replace kubeconfigs"
        ));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::conflict_text(format!(
        "{}. `stoa auth rotate-ca --status` lists them, and --force finishes without them",
        problems.join("; ")
    )))
}

/// The servers that have not reached the present stage, with the reasons.
async fn behind(context: &Context, change: &Succession) -> Result<Vec<(String, String)>, Failure> {
    let members = context.store().members().await?;
    let members: Vec<String> = members.into_iter().map(|member| member.name).collect();
    Ok(missing(change, &members, &standings(context)))
}

/// All agents that lack the new CA, then users that servers have seen with old certificates; and at least how
/// many there are.
async fn late(context: &Context, change: &Succession) -> Result<(Vec<String>, usize), Failure> {
    // This server's memory is more recent than its record.
    let (mut users, mut count) = context.authority.late_users(NAMED);
    let mut standings = standings(context);
    let members = context.store().members().await?;
    let others = members.iter().filter(|one| one.api_addr != context.address);
    let others = others.filter_map(|one| standings.remove(&one.name));
    for mut standing in others.filter(|standing| standing.to == change.to) {
        // Servers of the previous release report agents as well.
        let reported = standing.late.len();
        standing
            .late
            .retain(|name| !name.starts_with(agents::USER_PREFIX));
        if standing.late.len() == reported {
            count = count.max(standing.late_count);
        }
        users.extend(standing.late);
    }
    users.sort();
    users.dedup();
    let mut names = Vec::new();
    // A cluster that was restored with other keys has nothing to do with the recorded rotation.
    if change.concerns(&context.authority.now().shown) {
        names = agents::without_ca(&context.store().view(), &change.to);
    }
    let count = names.len() + count.max(users.len());
    names.extend(users);
    Ok((names, count))
}

async fn show(context: &Context) -> Result<Value, Failure> {
    let mut shown = json!({"kind": "AuthorityChange", "apiVersion": "stoa.dev/v1", "metadata": {}});
    let Some(change) = read(context) else {
        return Ok(shown);
    };
    let content = change.content.map_err(Failure::internal)?;
    let behind = behind(context, &content).await?;
    let behind: Vec<Value> = behind
        .into_iter()
        .map(|(name, reason)| json!({"name": name, "reason": reason}))
        .collect();
    let (late, count) = late(context, &content).await?;
    let began = i64::try_from(content.began_s).ok();
    let began = began.and_then(|began_s| Timestamp::from_second(began_s).ok());
    shown["status"] = json!({
        "stage": content.stage.as_str(), "from": content.from, "to": content.to,
        "beganAt": began.map(metadata::stamp), "behind": behind, "late": late, "lateCount": count,
    });
    Ok(shown)
}
