//! One watch, from its beginning to its end.
//!
//! It sends the present state (if requested), the changes since the requested revision, then new
//! changes, and an end. An error after the request was parsed is sent as an ERROR line of a 200
//! answer, because only that makes clients list again.

mod begin;
mod converted;
mod lines;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use tokio::time::Instant;

use lines::{Given, Lines};
use objects::params::Params;
use objects::registry::Descriptor;
use objects::selector::Selector;
use objects::status::Failure;
use stream::{Phase, Watch};

use super::answer;
use super::negotiate::Shape;
use super::turns::Seat;
use super::warden::Care;
use crate::ambient;
use crate::engine::Engine;
use crate::hub::{Hub, Interest};
use crate::scope::Scope;
use crate::table::Include;

/// The shortest default duration of a watch. A random part of up to the same length is added, so
/// that not all clients reconnect at once.
const LIFE_S: u64 = 1800;

/// A requested watch.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) resource: Arc<Descriptor>,
    pub(crate) namespace: Option<String>,
    pub(crate) scope: Scope,
    pub(crate) params: Params,
    pub(crate) shape: Shape,
    pub(crate) seat: Seat,
    pub(crate) care: Care,
}

/// Starts a watch. Its body ends only with the watch, or when the hub closes.
///
/// # Errors
/// 400 or 422 for contradicting parameters.
pub(crate) fn start(ask: Ask, engine: &Engine, hub: Hub) -> Result<Response, Failure> {
    let Ask {
        resource,
        namespace,
        scope,
        params,
        shape,
        seat,
        care,
    } = ask;
    let from = begin::beginning(&params)?;
    let selector = Selector::parse(&params.label_selector, &params.field_selector, &resource)?;
    let interest = Interest {
        group: resource.stored().group.clone(),
        plural: resource.stored().plural.clone(),
        namespace: namespace.filter(|_| resource.namespaced),
        selector,
    };
    let spread = || LIFE_S + u64::try_from(ambient::seed() % u128::from(LIFE_S)).unwrap_or(0);
    let life = params
        .timeout_seconds
        .filter(|&seconds| seconds > 0)
        .unwrap_or_else(spread);
    let now = Instant::now();
    // No connection lives longer than a day, and the limit prevents an overflow of the clock.
    let deadline = now + Duration::from_secs(life.min(24 * 60 * 60));
    let store = engine.store().clone();
    let include = Include::of(&params.include_object);
    // If a webhook converts the resource, stored objects pass through it.
    let lines = |shape, given| Lines::new(Arc::clone(&resource), shape, include, given);
    let converter = resource.webhook().is_some().then(|| converted::Converter {
        engine: engine.clone(),
        lines: lines(shape, Given::Shown),
    });
    let lines = match converter {
        Some(_) => lines(Shape::Full, Given::Raw),
        None => lines(shape, Given::Stored),
    };
    let shown = Arc::clone(&resource);
    let beginning = begin::begin(engine.clone(), hub.clone(), (shown, interest), from);
    let mut watch = Watch {
        store,
        hub,
        scope,
        lines,
        bookmarks: params.allow_bookmarks,
        marks_initial: params.send_initial_events == Some(true),
        phase: Phase::Begin(Box::pin(beginning)),
        sent: 0,
        next_bookmark: now,
        deadline,
        alarm: None,
        seat,
    };
    watch.schedule_bookmark(now);
    let body = match converter {
        Some(converter) => Body::new(care.over(converter.body(watch), lines::error)),
        None => Body::new(care.over(watch, lines::error)),
    };
    Ok(answer::bytes(200, answer::JSON, body))
}
