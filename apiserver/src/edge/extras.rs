//! Our own verbs: transactions, joining, heartbeats, members, tokens, lines, what tasks are made of, and
//! requests for agents.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use http::header;
use manifests::kinds::GROUP;
use manifests::wire::{Heartbeat, HeartbeatAck, HeartbeatAges};
use objects::body::{Body, Media};
use objects::keys;
use objects::managed::author;
use objects::registry::Descriptor;
use objects::status::{Failure, Gr};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::answer::{self, Look};
use super::audit::Record;
use super::context::Context;
use super::info::Place;
use super::inside::{self, usage};
use super::negotiate::{self, Answer};
use super::resources::{Asked, text};
use super::{config, inventory, join, joiners, lines, rotate, running, token};
use crate::call::TransactionCall;
use crate::heartbeats::Ask;
use crate::{ambient, members};

/// Cluster-scoped resources and subresources of `stoa.dev` that have verbs of their own. Discovery does not list them.
pub const CLUSTER_ROUTES: [&str; 12] = [
    "transactions",
    "join",
    "jointokens",
    "authorities",
    "heartbeats",
    "members",
    "datakeys",
    "agents/heartbeat",
    "agents/inventory",
    "agents/line",
    "agents/metrics",
    "agents/config",
];

/// True if the place has a verb of its own.
pub(crate) fn serves(place: &Place) -> bool {
    if is_token_request(place) {
        return true;
    }
    let is_at = |route: &&str| match route.split_once('/') {
        Some((resource, sub)) => {
            place.resource == resource && place.subresource.as_deref() == Some(sub)
        }
        None => place.resource == *route,
    };
    let is_ours = place.group == GROUP
        && place.version == manifests::kinds::VERSION
        && CLUSTER_ROUTES.iter().any(is_at);
    is_ours
        || running::question(place).is_some()
        || inside::verb(place).is_some()
        || usage::serves(place)
}

fn is_token_request(place: &Place) -> bool {
    let Place {
        group,
        version,
        resource,
        subresource,
        ..
    } = place;
    (&**group, &**version, &**resource) == ("", "v1", "serviceaccounts")
        && subresource.as_deref() == Some("token")
}

/// Answers a request for one of them.
pub(crate) async fn answer(
    context: &Arc<Context>,
    asked: Asked,
    request: Request,
) -> Result<Response, Failure> {
    let place = &asked.place;
    if is_token_request(place) {
        return token::answer(context, asked, request).await;
    }
    if usage::serves(place) {
        return usage::answer(context, &asked).await;
    }
    // Only tasks are namespaced. Permissions in a namespace must not open the other places.
    if place.namespace.is_some() != (place.resource == "tasks") {
        return Err(Failure::no_such_resource());
    }
    if let Some(question) = running::question(place).filter(|one| one.verb == asked.verb) {
        return running::answer(context, question, asked).await;
    }
    if inside::verb(place).is_some() {
        return inside::answer(context, asked, request).await;
    }
    let (name, sub) = (place.name.as_deref(), place.subresource.as_deref());
    match (asked.verb, place.resource.as_str(), name, sub) {
        ("create", "transactions", None, None) => transaction(context, asked, request).await,
        ("create", "join", None, None) => join::answer(context, &asked.user, request).await,
        ("create", "jointokens", None, None) => joiners::create(context, request).await,
        (_, "authorities", _, _) => rotate::answer(context, &asked, request).await,
        ("create", "agents", Some(agent), Some("heartbeat")) => beat(context, agent, request).await,
        ("create", "agents", Some(agent), Some("inventory")) => {
            inventory::answer(context, agent, request).await
        }
        ("create", "agents", Some(agent), Some("config")) => {
            config::answer(context, agent, &asked.user, request).await
        }
        ("list", "heartbeats", None, None) => ages(context).await,
        ("create", "datakeys", None, None) => rotate(context).await,
        ("list", "members", None, None) => {
            let all = context.store().members().await?;
            Ok(answer::value(200, &members::list(&all)))
        }
        ("create", "members", Some(name), Some(change @ ("promote" | "transfer"))) => {
            change_member(context, name, change).await
        }
        ("delete", "members", Some(name), None) => change_member(context, name, "remove").await,
        ("get", "agents", Some(agent), Some("line")) => {
            let agent = agent.to_owned();
            lines::answer(context, &agent, asked, &request)
        }
        ("get", "agents", Some(agent), Some("metrics")) => {
            running::metrics(context, &asked, agent).await
        }
        (verb, resource, _, _) => {
            let gr = Gr::new(&place.group, resource);
            Err(Failure::method_not_allowed(&gr, verb))
        }
    }
}

async fn transaction(
    context: &Context,
    asked: Asked,
    request: Request,
) -> Result<Response, Failure> {
    let accept = text(request.headers(), header::ACCEPT);
    let (encoding, shape) = negotiate::accept(accept, Answer::Plain)?;
    let media = negotiate::body_media(text(request.headers(), header::CONTENT_TYPE))?;
    let mut params = asked.params.clone();
    let agent = text(request.headers(), header::USER_AGENT);
    params.agent = author::agent(agent.unwrap_or_default());
    let limit = context.limits.transaction_bytes;
    let record = request.extensions().get::<Record>().cloned();
    let bytes = context.intake.read(request.into_body(), limit).await?;
    let annotations = record.as_ref().map(Record::annotations);
    let body = Body { bytes, media };
    if let Some(record) = &record {
        record.transaction(&body, &context.engine.registry());
    }
    let call = TransactionCall {
        user: asked.user,
        body,
        params,
        now: ambient::now(),
        seed: ambient::seed(),
        annotations: annotations.unwrap_or_default(),
    };
    let late = || Failure::timeout("the transaction took too long; its outcome is unknown");
    let reply = tokio::time::timeout(context.limits.request, context.engine.transaction(call))
        .await
        .map_err(|_elapsed| late())??;
    if let Some(record) = &record {
        record.results(&reply);
    }
    let resource = Descriptor::default();
    answer::reply(
        reply,
        Look {
            resource: &resource,
            params: &asked.params,
            encoding,
            shape,
        },
    )
}

/// Reads the body as JSON of this type.
pub(crate) async fn json<T: DeserializeOwned>(
    context: &Context,
    request: Request,
) -> Result<T, Failure> {
    let media = negotiate::body_media(text(request.headers(), header::CONTENT_TYPE))?;
    let bytes = context
        .intake
        .read(request.into_body(), context.limits.body_bytes)
        .await?;
    if media != Media::Json {
        return Err(Failure::unsupported_media(&["application/json"]));
    }
    let wrong = |error| Failure::bad_request(format!("the body does not parse: {error}"));
    serde_json::from_slice(&bytes).map_err(wrong)
}

async fn beat(context: &Context, agent: &str, request: Request) -> Result<Response, Failure> {
    let heartbeat: Heartbeat = json(context, request).await?;
    ask_leader(
        context,
        &Ask::Beat {
            agent: agent.to_owned(),
            boot_id: heartbeat.boot_id,
        },
    )
    .await?;
    ensure_registered(context, agent).await?;
    let servers = context.servers().await;
    let cluster = context.store().cluster_id().to_string();
    let authority = join::authority(context);
    let ack = HeartbeatAck {
        servers,
        cluster,
        authority,
    };
    answer::object(200, &ack)
}

/// Somebody may have deleted the object of an agent that lives. The agent learns it here, and registers anew.
async fn ensure_registered(context: &Context, agent: &str) -> Result<(), Failure> {
    let (store, key) = (context.store(), keys::object(GROUP, "agents", None, agent));
    if store.view().revision_of(&key).is_some() {
        return Ok(());
    }
    // This replica may lag behind the one where the agent has just registered.
    store.barrier().await?;
    match store.view().revision_of(&key) {
        Some(_) => Ok(()),
        None => Err(Failure::not_found(&Gr::new(GROUP, "agents"), agent)),
    }
}

async fn ages(context: &Context) -> Result<Response, Failure> {
    let answer = ask_leader(context, &Ask::Ages).await?;
    let ages: HeartbeatAges = serde_json::from_slice(&answer).map_err(Failure::internal)?;
    answer::object(200, &ages)
}

async fn ask_leader(context: &Context, ask: &Ask) -> Result<bytes::Bytes, Failure> {
    let payload = serde_json::to_vec(ask).map_err(Failure::internal)?;
    Ok(context.store().call_leader(payload.into()).await?)
}

async fn rotate(context: &Context) -> Result<Response, Failure> {
    let rotated = context
        .engine
        .rotate_data_key(ambient::now(), ambient::seed())
        .await?;
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "message": format!("data key {} seals {} objects", rotated.key, rotated.objects),
        "details": {"group": "stoa.dev", "kind": "datakeys", "name": rotated.key.to_string()},
    });
    Ok(answer::value(201, &status))
}

async fn change_member(context: &Context, name: &str, change: &str) -> Result<Response, Failure> {
    let store = context.store();
    let all = store.members().await?;
    let member = members::find(&all, name)?;
    match change {
        "promote" => store.promote(member.id).await?,
        "transfer" => store.transfer(member.id).await?,
        _ => store.remove(member.id).await?,
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"group": "stoa.dev", "kind": "members", "name": name},
    });
    Ok(answer::value(200, &status))
}
