//! SUBSCRIBE: a framework comes, or comes back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use door::{Answer, Asked, Body, FeedLimits, feed};
use http::{Response, StatusCode};
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::core::ObjectMeta;
use manifests::kinds::{Framework, FrameworkSpec, ResourcePool, ResourcePoolSpec};
use mesos::names;
use mesos::wire::{self, Format, Message};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::line::{self, Line, Opening};
use super::objects::code;
use super::scheduler::Desk;
use super::{now_ms, presence};
use crate::callers::Caller;
use crate::office::Office;
use crate::scheduler::framework::Wish;
use crate::scheduler::{check, events, framework};

/// Clients ask again at once, whatever the answer: one that cannot be served is held for so long.
const HOLD: Duration = Duration::from_secs(2);

/// Pause before the cluster is asked again.
const SOON: Duration = Duration::from_millis(250);

/// The header that names all servers, so that a client knows whom to ask when this one dies. Stoa's own
/// `libmesos.so` reads it.
const MASTERS: &str = "Stoa-Masters";

/// Tries to write a framework that others write too.
const TRIES: u32 = 8;

/// Why a framework is not taken in.
enum Refusal {
    /// It is told so on its stream, as in Mesos.
    Told(String),
    /// The cluster cannot answer at the moment.
    Later(String),
}

impl From<kube::Error> for Refusal {
    fn from(error: kube::Error) -> Self {
        match code(&error) {
            // Many clients give up once they are told of an error: what passes is none.
            0 | 409 | 429 | 500..=599 => Self::Later(error.to_string()),
            403 => Self::Told(format!(
                "Not authorized to use the framework's roles: {error}"
            )),
            _ => Self::Told(error.to_string()),
        }
    }
}

/// Opens a stream for the framework, which is told of everything from now on.
pub(super) async fn subscribe(
    desk: &Arc<Desk>,
    caller: Caller,
    asked: &Asked,
    call: &Value,
    format: Format,
) -> Answer {
    let body = &call["subscribe"];
    let mut info = body["framework_info"].clone();
    if let (None, Some(principal)) = (info.get("principal"), &caller.principal) {
        info["principal"] = principal.as_str().into();
    }
    let stream = Uuid::new_v4().to_string();
    let entered = match check::info_problem(&info) {
        Some(why) => Err(Refusal::Told(why)),
        None => enter(&desk.office, &caller, &mut info, body, &stream).await,
    };
    match entered {
        Ok(id) => {
            let opening = Opening {
                namespace: caller.namespace.clone(),
                framework: id,
                stream,
                caller,
                format,
                info,
            };
            tracing::info!(framework = opening.framework, peer = %asked.peer, "a framework has subscribed");
            let office = desk.office.reached(asked.local);
            let mut answer = open(desk, opening, &office.master_info());
            let masters = presence::addresses(&office).await.join(",");
            if let Ok(masters) = http::HeaderValue::from_str(&masters) {
                answer.headers_mut().insert(MASTERS, masters);
            }
            answer
        }
        Err(Refusal::Told(why)) => {
            tracing::info!(why, peer = %asked.peer, "a framework is refused");
            refused(&why, format, &stream)
        }
        Err(Refusal::Later(why)) => {
            tracing::debug!(why, "no framework can subscribe at the moment");
            tokio::time::sleep(HOLD).await;
            door::text(StatusCode::SERVICE_UNAVAILABLE, "No leader elected")
        }
    }
}

/// Checks the permissions that a subscription and its calls need. The server then reads the framework's objects and
/// records its connection and acknowledgements with its own client: no user may write those statuses.
pub(super) fn authorize(caller: &Caller, framework: &str) -> Result<(), String> {
    caller.require("update", "frameworks", framework)?;
    caller.require("watch", "frameworks", framework)?;
    caller.require("watch", "tasks", "")?;
    caller.require("watch", "offers", "")
}

/// Writes the framework and its new stream. Answers its id.
async fn enter(
    office: &Office,
    caller: &Caller,
    info: &mut Value,
    body: &Value,
    stream: &str,
) -> Result<String, Refusal> {
    let wish = Wish::of(body).map_err(Refusal::Told)?;
    let frameworks: Api<Framework> = Api::namespaced(caller.client.clone(), &caller.namespace);
    let revived = i64::try_from(now_ms()).unwrap_or(0);
    let known = check::wanted(&info["id"]).map(str::to_owned);
    let id = known.unwrap_or_else(|| {
        let random = Uuid::new_v4().as_u64_pair().0;
        names::framework(info["name"].as_str().unwrap_or_default(), random)
    });
    if !names::is_object_name(&id) {
        return Err(Refusal::Told(format!(
            "Framework ID '{id}' is none of this cluster: leave it out to get a new one"
        )));
    }
    authorize(caller, &id)
        .map_err(|why| Refusal::Told(format!("Not authorized to subscribe: {why}")))?;
    info["id"] = json!({"value": id});
    let mut tries = 0;
    loop {
        tries += 1;
        let written = match frameworks.get_opt(&id).await? {
            None => {
                let spec = framework::spec(info, &wish, None, revived);
                frameworks
                    .create(&PostParams::default(), &Framework::new(&id, spec))
                    .await
            }
            Some(mut known) => {
                check_known(&known, info)?;
                known.spec = framework::spec(info, &wish, Some(&known.spec), revived);
                frameworks
                    .replace(&id, &PostParams::default(), &known)
                    .await
            }
        };
        match written {
            Ok(_) => break,
            Err(error) if code(&error) == 409 && tries < TRIES => {}
            Err(error) => return Err(error.into()),
        }
    }
    // Only now: whoever may have no framework makes no pools either.
    for pool in framework::pools(&check::roles(info)) {
        ensure_pool(office, caller, &pool).await?;
    }
    connect(office, &caller.namespace, &id, stream, true).await?;
    Ok(id)
}

fn check_known(known: &Framework, info: &Value) -> Result<(), Refusal> {
    let status = known.status.clone().unwrap_or_default();
    if status.ended_at.is_some() || known.metadata.deletion_timestamp.is_some() {
        return Err(Refusal::Told("Framework has been removed".to_owned()));
    }
    let before = known.spec.mesos.as_ref();
    let Some(before) = before else {
        return Err(Refusal::Told(
            "this framework does not speak Mesos's API".to_owned(),
        ));
    };
    if check::differs(&before["principal"], &info["principal"]) {
        return Err(Refusal::Told(
            "Framework has another principal: only the one that registered it may subscribe again"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Creates the pool of a role if the caller may. Otherwise the framework gets no offers for it, and its status says why.
async fn ensure_pool(office: &Office, caller: &Caller, name: &str) -> Result<(), Refusal> {
    let pools: Api<ResourcePool> = Api::all(office.client.clone());
    let levels = name
        .match_indices('.')
        .map(|(at, _)| &name[..at])
        .chain([name]);
    for level in levels {
        if pools.get_metadata_opt(level).await?.is_some() {
            continue;
        }
        // The role `*` always exists in Mesos, and local programs belong to whoever runs the server.
        let creator = if level == names::EVERYBODY || caller.is_local() {
            &office.client
        } else if caller.may("create", "resourcepools", ("", "")) {
            &caller.client
        } else {
            tracing::info!(
                pool = level,
                ?caller,
                "a framework names a pool that it may not create"
            );
            return Ok(());
        };
        let pool = ResourcePool {
            metadata: ObjectMeta {
                name: Some(level.to_owned()),
                ..ObjectMeta::default()
            },
            spec: ResourcePoolSpec {
                weight: 1.0,
                ..ResourcePoolSpec::default()
            },
            status: None,
        };
        match Api::all(creator.clone())
            .create(&PostParams::default(), &pool)
            .await
        {
            Ok(_) => {}
            Err(error) if code(&error) == 409 => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Notes that the framework has this stream, or has lost it.
pub(super) async fn connect(
    office: &Office,
    namespace: &str,
    framework: &str,
    stream: &str,
    connected: bool,
) -> kube::Result<()> {
    let frameworks: Api<Framework> = Api::namespaced(office.client.clone(), namespace);
    let since = jiff::Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S%.6fZ")
        .to_string();
    let patch = json!({"status": {"connection": {
        "stream": stream, "server": office.server, "connected": connected, "since": since,
    }}});
    let params = PatchParams::default();
    frameworks
        .patch_status(framework, &params, &Patch::Merge(&patch))
        .await
        .map(drop)
}

/// Notes that the stream is gone, unless another has taken its place. It goes on until that is written: as long as
/// this server lives, nobody else notices, and the tasks of a framework that never comes back would run for ever.
async fn disconnect(office: &Office, line: &Line, stop: &CancellationToken) {
    let frameworks: Api<Framework> = Api::namespaced(office.client.clone(), &line.namespace);
    let mut tries = 0;
    loop {
        tries += 1;
        if tries > 1 {
            tokio::time::sleep(SOON).await;
        }
        let mut known = match frameworks.get_opt(&line.framework).await {
            Ok(Some(known)) => known,
            Ok(None) => return,
            // The controllers see by the server's Lease that it has stopped: see `presence.rs`.
            Err(_) if stop.is_cancelled() && tries >= TRIES => return,
            Err(_) => continue,
        };
        let connection = known
            .status
            .as_mut()
            .and_then(|status| status.connection.as_mut());
        let Some(connection) = connection.filter(|own| own.stream == line.stream && own.connected)
        else {
            return;
        };
        connection.connected = false;
        connection.since = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime(
            jiff::Timestamp::now(),
        ));
        match frameworks
            .replace_status(&line.framework, &PostParams::default(), &known)
            .await
        {
            Ok(_) => return,
            Err(_) if stop.is_cancelled() && tries >= TRIES => return,
            Err(error) => tracing::debug!(%error, "cannot note yet that a framework is gone"),
        }
    }
}

fn open(desk: &Arc<Desk>, opening: Opening, master: &Value) -> Answer {
    let format = opening.format;
    let (feed, body) = feed(FeedLimits::default());
    let id = opening.framework.clone();
    let stream = opening.stream.clone();
    let (line, chores) = Line::new(opening, feed);
    line.tell(&events::subscribed(&id, master));
    if let Some(earlier) = desk.enter(Arc::clone(&line)) {
        earlier.end("Framework failed over");
    }
    let desk = Arc::clone(desk);
    tokio::spawn(async move {
        line::run(
            Arc::clone(&line),
            chores,
            desk.calendar.windows(&desk.office.client, &desk.stop),
            desk.office.client.clone(),
            desk.stop.clone(),
        )
        .await;
        desk.leave(&line);
        tracing::info!(framework = line.framework, "a framework's stream has ended");
        disconnect(&desk.office, &line, &desk.stop).await;
    });
    streaming(body, format, &stream)
}

fn streaming(body: Body, format: Format, stream: &str) -> Answer {
    let mut answer = Response::new(body);
    let headers = answer.headers_mut();
    headers.insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static(format.media()),
    );
    if let Ok(stream) = http::HeaderValue::from_str(stream) {
        headers.insert("Mesos-Stream-Id", stream);
    }
    answer
}

/// A stream that says why there is none. It stays open for a while, since some clients come back at once.
fn refused(why: &str, format: Format, stream: &str) -> Answer {
    let (feed, body) = feed(FeedLimits::default());
    let event = wire::encode(Message::SchedulerEvent, format, &events::error(why));
    _ = feed.send(Bytes::from(wire::record(&event)));
    tokio::spawn(async move {
        tokio::select! {
            () = feed.closed() => {}
            () = tokio::time::sleep(HOLD) => {}
        }
    });
    streaming(body, format, stream)
}

/// UPDATE_FRAMEWORK: the same without a new stream.
pub(super) async fn update(caller: &Caller, office: &Office, call: &Value) -> Answer {
    let body = &call["update_framework"];
    let info = &body["framework_info"];
    if let Some(why) = check::info_problem(info) {
        return door::text(StatusCode::BAD_REQUEST, why);
    }
    let wish = match Wish::of(body) {
        Ok(wish) => wish,
        Err(why) => return door::text(StatusCode::BAD_REQUEST, why),
    };
    let id = check::framework(call).unwrap_or_default();
    let changed = change(caller, id, |spec| {
        let before = spec.mesos.clone().unwrap_or_default();
        for field in ["principal", "user", "checkpoint"] {
            if info.get(field).is_some() && check::differs(&info[field], &before[field]) {
                return Err(format!("Updating 'FrameworkInfo.{field}' is unsupported"));
            }
        }
        let mut merged = info.clone();
        for field in ["principal", "user", "checkpoint"] {
            if let (None, Some(value)) = (merged.get(field), before.get(field)) {
                merged[field] = value.clone();
            }
        }
        let revived = spec.demand.as_ref().map_or(0, |demand| demand.revived);
        *spec = framework::spec(&merged, &wish, Some(spec), revived);
        Ok(())
    })
    .await;
    if let Err((code, why)) = changed {
        return door::text(code, why);
    }
    for pool in framework::pools(&check::roles(info)) {
        if let Err(Refusal::Told(why) | Refusal::Later(why)) =
            ensure_pool(office, caller, &pool).await
        {
            return door::text(StatusCode::SERVICE_UNAVAILABLE, why);
        }
    }
    door::text(StatusCode::OK, "")
}

/// Changes the spec of a framework.
pub(super) async fn change(
    caller: &Caller,
    id: &str,
    alter: impl Fn(&mut FrameworkSpec) -> Result<(), String>,
) -> Result<(), (StatusCode, String)> {
    let frameworks: Api<Framework> = Api::namespaced(caller.client.clone(), &caller.namespace);
    let failed = |error: &kube::Error| {
        let code = StatusCode::from_u16(code(error)).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        (code, error.to_string())
    };
    for _ in 0..TRIES {
        let found = frameworks
            .get_opt(id)
            .await
            .map_err(|error| failed(&error))?;
        let Some(mut known) = found else {
            return Err((StatusCode::CONFLICT, "Framework was removed".to_owned()));
        };
        let before = known.spec.clone();
        alter(&mut known.spec).map_err(|why| (StatusCode::BAD_REQUEST, why))?;
        if known.spec == before {
            return Ok(());
        }
        match frameworks.replace(id, &PostParams::default(), &known).await {
            Ok(_) => return Ok(()),
            Err(error) if code(&error) == 409 => {}
            Err(error) => return Err(failed(&error)),
        }
    }
    Err((
        StatusCode::CONFLICT,
        "others change the framework at the same time: try again".to_owned(),
    ))
}
