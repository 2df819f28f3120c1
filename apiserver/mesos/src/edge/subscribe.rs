//! The SUBSCRIBE call: registers or re-registers a framework.

mod connection;
mod update_framework;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use kube::api::PostParams;
use kube::core::ObjectMeta;
use serde_json::Value;
use stoa_client::Api;
use stoa_manifests::kinds::{Connection, Framework, ResourcePool, ResourcePoolSpec};
use stoa_mesos_listener::{
    MesosBody, MesosRequest, MesosResponse, RecordStreamLimits, record_stream,
};
use stoa_mesos_types::message::{FrameworkInfo, MesosId, SubscribeCall};
use stoa_mesos_types::names;
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use uuid::Uuid;

use self::connection::{record_connection, record_disconnect, wait_for_handover};
pub(super) use self::update_framework::{modify_spec, update};
use super::framework_stream::{self, FrameworkStream, FrameworkStreamParams, authorize};
use super::scheduler::SchedulerApiState;
use super::subresources::status_code;
use super::{lease, now_ms};
use crate::auth::MesosCaller;
use crate::context::MasterContext;
use crate::scheduler::framework::OfferOptions;
use crate::scheduler::{check, events, framework};

/// Delay before the response to a failed subscription ends. Clients retry immediately after any
/// response, so the delay limits their rate.
const FAILURE_DELAY: Duration = Duration::from_secs(2);

/// The response header that lists all servers, so that a client can fail over. Stoa's own
/// `libmesos.so` reads this header.
const MASTERS_HEADER: &str = "Stoa-Masters";

/// Maximum attempts to write a Framework after conflicts.
const ATTEMPTS_MAX: u32 = 8;

/// Why a subscription failed.
enum SubscribeError {
    /// Reported as an ERROR event on the stream, as in Mesos.
    Rejected(String),
    /// The cluster is temporarily unavailable.
    Unavailable(String),
}

impl From<kube::Error> for SubscribeError {
    fn from(error: kube::Error) -> Self {
        let code = status_code(&error);
        let error = stoa_client::ApiRequestError::from(error);
        match code {
            // Many clients give up after an ERROR event, so transient failures must not produce
            // one.
            // For a 503, they expect the text of Mesos.
            503 => Self::Unavailable("No leader elected".to_owned()),
            0 | 409 | 429 | 500..=599 => Self::Unavailable(error.to_string()),
            403 => Self::Rejected(format!("Not authorized to subscribe: {error}")),
            _ => Self::Rejected(error.to_string()),
        }
    }
}

/// Subscribes a framework and returns its event stream.
pub(super) async fn subscribe(
    state: &Arc<SchedulerApiState>,
    caller: MesosCaller,
    request: &MesosRequest,
    body: SubscribeCall,
    format: MesosWireFormat,
) -> MesosResponse {
    let mut info = body.framework_info.clone();
    info.principal = info.principal.or_else(|| caller.principal.clone());
    let stream = Uuid::new_v4().to_string();
    let registered = match check::framework_info_error(&info) {
        Some(reason) => Err(SubscribeError::Rejected(reason)),
        None => register(&state.context, &caller, &mut info, &body, &stream).await,
    };
    match registered {
        Ok((name, previous, acknowledged)) => {
            let params = FrameworkStreamParams {
                namespace: caller.namespace.clone(),
                framework: name,
                stream,
                caller,
                format,
                info,
                acknowledged,
            };
            tracing::info!(framework = params.framework, peer = %request.peer, "a framework has subscribed");
            let context = state.context.for_local_address(request.local);
            let mut response = open_stream(state, params, previous, &context.master_info());
            let masters = lease::addresses(&context).await.join(",");
            if let Ok(masters) = http::HeaderValue::from_str(&masters) {
                response.headers_mut().insert(MASTERS_HEADER, masters);
            }
            response
        }
        Err(SubscribeError::Rejected(reason)) => {
            tracing::info!(reason, peer = %request.peer, "rejected a framework subscription");
            error_stream(&reason, format, &stream)
        }
        Err(SubscribeError::Unavailable(reason)) => {
            tracing::warn!(reason, "cannot subscribe a framework right now");
            tokio::time::sleep(FAILURE_DELAY).await;
            stoa_mesos_listener::text(StatusCode::SERVICE_UNAVAILABLE, reason)
        }
    }
}

/// Creates or updates the Framework and records its new stream. Returns the name of the Framework,
/// its previous connection, and its acknowledged revision.
async fn register(
    context: &MasterContext,
    caller: &MesosCaller,
    info: &mut FrameworkInfo,
    body: &SubscribeCall,
    stream: &str,
) -> Result<(String, Option<Connection>, u64), SubscribeError> {
    let options = OfferOptions::from_call(body).map_err(SubscribeError::Rejected)?;
    let frameworks: Api<Framework> = Api::namespaced(caller.client.clone(), &caller.namespace);
    let revived = i64::try_from(now_ms()).unwrap_or(0);
    let known = info.known_id().map(str::to_owned);
    let id = known.unwrap_or_else(|| {
        let random = Uuid::new_v4().as_u64_pair().0;
        names::framework(&info.name, random)
    });
    let name = names::framework_name(&id);
    authorize(caller, &name).map_err(|reason| {
        SubscribeError::Rejected(format!("Not authorized to subscribe: {reason}"))
    })?;
    info.id = Some(MesosId(id));
    let mut tries = 0;
    let written = loop {
        tries += 1;
        let written = match frameworks.get_opt(&name).await? {
            None => {
                let spec = framework::spec(info, &options, None, revived);
                frameworks
                    .create(&PostParams::default(), &Framework::new(&name, spec))
                    .await
            }
            Some(mut known) => {
                check_resubscribe(&known, info)?;
                let spec = framework::spec(info, &options, Some(&known.spec), revived);
                // Webhooks do not see the server's updates. One that is down must not keep a
                // scheduler away until its failover timeout ends its tasks.
                let writer = if framework::is_same_registration(&known.spec, &spec) {
                    &context.client
                } else {
                    &caller.client
                };
                known.spec = spec;
                Api::namespaced(writer.clone(), &caller.namespace)
                    .replace(&name, &PostParams::default(), &known)
                    .await
            }
        };
        match written {
            Ok(written) => break written,
            Err(error) if status_code(&error) == 409 && tries < ATTEMPTS_MAX => {}
            Err(error) => return Err(error.into()),
        }
    };
    // Create pools last, so that a caller who may not create the framework creates no pools either.
    for pool in &options.pools {
        ensure_pool(context, caller, pool).await?;
    }
    let acknowledged = record_connection(context, &caller.namespace, &name, stream).await?;
    let previous = written.status.and_then(|status| status.connection);
    Ok((name, previous, acknowledged))
}

fn check_resubscribe(known: &Framework, info: &FrameworkInfo) -> Result<(), SubscribeError> {
    let status = known.status.clone().unwrap_or_default();
    if status.ended_at.is_some() || known.metadata.deletion_timestamp.is_some() {
        return Err(SubscribeError::Rejected(
            "Framework has been removed".to_owned(),
        ));
    }
    let Some(before) = FrameworkInfo::from_spec(&known.spec) else {
        return Err(SubscribeError::Rejected(
            "this framework was not registered through the Mesos API".to_owned(),
        ));
    };
    // An id can be spelled like the name that was derived from another id.
    if before.known_id().is_some() && before.id != info.id {
        return Err(SubscribeError::Rejected(
            "another framework has an object of this name: choose another ID".to_owned(),
        ));
    }
    if before.known_principal() != info.known_principal() {
        return Err(SubscribeError::Rejected(
            "Framework has a different principal: only the principal that registered it may resubscribe"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Creates the pool for a role, if the caller may create pools. If the pool stays missing, the
/// framework gets no offers for that role, and the framework's status says why.
async fn ensure_pool(
    context: &MasterContext,
    caller: &MesosCaller,
    name: &str,
) -> Result<(), SubscribeError> {
    let pools: Api<ResourcePool> = Api::all(context.client.clone());
    let levels = name
        .match_indices('.')
        .map(|(at, _)| &name[..at])
        .chain([name]);
    for level in levels {
        if pools.get_metadata_opt(level).await?.is_some() {
            continue;
        }
        // Two cases use the server's client: the role `*`, which always exists in Mesos, and local
        // programs, which run as the server's own user.
        let creator = if level == names::DEFAULT_POOL || caller.is_local() {
            &context.client
        } else if caller.may("create", "resourcepools", ("", "")) {
            &caller.client
        } else {
            tracing::info!(
                pool = level,
                ?caller,
                "a framework uses a pool that does not exist and that it may not create"
            );
            return Ok(());
        };
        let pool = ResourcePool {
            metadata: ObjectMeta {
                name: Some(level.to_owned()),
                ..ObjectMeta::default()
            },
            spec: ResourcePoolSpec::defaults_for(level),
            status: None,
        };
        match Api::all(creator.clone())
            .create(&PostParams::default(), &pool)
            .await
        {
            Ok(_) => {}
            Err(error) if status_code(&error) == 409 => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn open_stream(
    state: &Arc<SchedulerApiState>,
    params: FrameworkStreamParams,
    previous: Option<Connection>,
    master: &Value,
) -> MesosResponse {
    let format = params.format;
    let (sender, body) = record_stream(RecordStreamLimits::default());
    let stream = params.stream.clone();
    let (framework_stream, writes) = FrameworkStream::new(params, sender);
    framework_stream.send_event(&events::subscribed(&framework_stream.id, master));
    // Some clients handle an event only when the next one starts.
    framework_stream.send_event(&events::heartbeat());
    let earlier = state.register(Arc::clone(&framework_stream));
    if let Some(earlier) = &earlier {
        earlier.end_with_error("Framework failed over");
    }
    let agents = state.agents().subscribe();
    let state = Arc::clone(state);
    tokio::spawn(async move {
        if let Some(earlier) = earlier {
            earlier.flush_acknowledgements().await;
        }
        if let Some(previous) = previous {
            wait_for_handover(&state.context, &framework_stream, &previous).await;
        }
        framework_stream::run(
            Arc::clone(&framework_stream),
            writes,
            agents,
            state.context.client.clone(),
            state.stop.clone(),
        )
        .await;
        framework_stream.flush_acknowledgements().await;
        state.unregister(&framework_stream);
        tracing::info!(
            framework = framework_stream.framework,
            "a framework's stream has ended"
        );
        record_disconnect(&state.context, &framework_stream, &state.stop).await;
    });
    stream_response(body, format, &stream)
}

fn stream_response(body: MesosBody, format: MesosWireFormat, stream: &str) -> MesosResponse {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static(format.media_type()),
    );
    if let Ok(stream) = http::HeaderValue::from_str(stream) {
        headers.insert("Mesos-Stream-Id", stream);
    }
    response
}

/// Returns a stream with a single ERROR event. It stays open briefly, because some clients
/// reconnect immediately.
fn error_stream(reason: &str, format: MesosWireFormat, stream: &str) -> MesosResponse {
    let (sender, body) = record_stream(RecordStreamLimits::default());
    let event = wire::encode(
        MesosMessageType::SchedulerEvent,
        format,
        &events::error(reason),
    );
    _ = sender.send(Bytes::from(wire::record(&event)));
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            () = tokio::time::sleep(FAILURE_DELAY) => {}
        }
    });
    stream_response(body, format, stream)
}
