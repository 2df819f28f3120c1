//! Serves one watch.
//!
//! It sends the current state (if requested), the changes since the requested resourceVersion, and
//! then new changes until it ends. An error after the request has been parsed is sent as an ERROR
//! event in a 200 response, because only that makes clients relist.

mod converted;
pub(crate) mod encoder;
mod starting_point;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use tokio::time::Instant;

use crate::ambient;
use crate::edge::auth::reauthorizer::ReauthorizationGuard;
use crate::edge::transport::negotiate::Representation;
use crate::edge::transport::response;
use crate::engine::ApiEngine;
use crate::flow_control::{RequestPermit, current};
use crate::hub::{WatchFilter, WatchHub};
use crate::scope::ReadScope;
use crate::table::IncludeObject;
use encoder::{WatchEncoder, WatchInput};
use stream::{WatchBody, WatchPhase};

/// The shortest default duration of a watch. A random part of up to the same length is added, so
/// that not all clients reconnect at once.
const TIMEOUT_S_MIN: u64 = 1800;

/// The parameters of a watch.
#[derive(Debug)]
pub(crate) struct WatchRequest {
    pub(crate) resource: Arc<ResourceDescriptor>,
    pub(crate) namespace: Option<String>,
    pub(crate) scope: ReadScope,
    pub(crate) params: Params,
    pub(crate) representation: Representation,
    pub(crate) permit: RequestPermit,
    pub(crate) guard: ReauthorizationGuard,
}

/// How long a watch lasts.
pub(crate) fn duration(params: &Params) -> Duration {
    let spread =
        || TIMEOUT_S_MIN + u64::try_from(ambient::seed() % u128::from(TIMEOUT_S_MIN)).unwrap_or(0);
    let timeout_s = params
        .timeout_seconds
        .filter(|&seconds| seconds > 0)
        .unwrap_or_else(spread);
    // No connection lives longer than a day, and the limit prevents an overflow of the clock.
    Duration::from_secs(timeout_s.min(24 * 60 * 60))
}

/// Starts a watch. Its body ends only with the watch, or when the hub closes.
///
/// # Errors
/// 400 or 422 for conflicting parameters.
pub(crate) fn start(
    request: WatchRequest,
    engine: &ApiEngine,
    hub: WatchHub,
) -> Result<Response, StatusError> {
    let WatchRequest {
        resource,
        namespace,
        scope,
        params,
        representation,
        permit,
        guard,
    } = request;
    let from = starting_point::parse(&params)?;
    let mut selector = Selector::parse(&params.label_selector, &params.field_selector, &resource)?;
    let versioned = selector.take_versioned(&resource);
    let filter = WatchFilter {
        group: resource.stored().group.clone(),
        plural: resource.stored().plural.clone(),
        namespace: resource.effective_namespace(namespace),
        selector,
    };
    let now = Instant::now();
    let deadline = now + duration(&params);
    let store = engine.store().clone();
    let include = IncludeObject::from_param(&params.include_object);
    // If a webhook converts the resource, stored objects pass through it.
    let encoder = |form, input| WatchEncoder::new(Arc::clone(&resource), form, include, input);
    let converter = resource
        .webhook()
        .is_some()
        .then(|| converted::WatchConverter {
            engine: engine.clone(),
            encoder: encoder(representation, WatchInput::Converted),
            selector: versioned,
        });
    let encoder = match &converter {
        Some(converter) => encoder(Representation::Full, converter.input()),
        None => encoder(representation, WatchInput::Stored),
    };
    let shown = Arc::clone(&resource);
    let beginning = starting_point::start(engine.clone(), hub.clone(), (shown, filter), from);
    let mut watch = WatchBody {
        store,
        hub,
        scope,
        encoder,
        bookmarks: params.allow_bookmarks,
        bookmarks_initial_end: params.send_initial_events == Some(true),
        phase: WatchPhase::Starting(Box::pin(beginning)),
        sent_revision: 0,
        next_bookmark: now,
        deadline,
        timer: None,
        permit,
    };
    watch.schedule_bookmark(now);
    let body = match converter {
        Some(converter) => converter.body(watch),
        None => Body::new(watch),
    };
    let body = Body::new(guard.wrap(current::fair_body(body), encoder::error));
    Ok(response::bytes(200, response::JSON, body))
}
