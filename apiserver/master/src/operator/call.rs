//! `POST /api/v1`: judges a call in the order in which Mesos does, and hands it on.

use std::collections::BTreeSet;

use door::{Answer, Asked, text};
use http::{Method, StatusCode};
use mesos::wire::{self, Format, Message};
use serde_json::{Value, json};

use super::answer::{Coding, not_allowed, packed};
use super::change::maintenance;
use super::edge::facts;
use super::edge::perform::perform;
use super::edge::stream::subscribe;
use super::facts::Facts;
use super::metrics;
use super::read::{self, View};
use super::refusal::Refusal;
use super::sheet::Sheet;
use crate::callers::Caller;
use crate::office::Office;

/// Calls that need the message that is named after them.
const WITH_BODY: [&str; 22] = [
    "GET_METRICS",
    "SET_LOGGING_LEVEL",
    "LIST_FILES",
    "READ_FILE",
    "UPDATE_WEIGHTS",
    "RESERVE_RESOURCES",
    "UNRESERVE_RESOURCES",
    "CREATE_VOLUMES",
    "DESTROY_VOLUMES",
    "GROW_VOLUME",
    "SHRINK_VOLUME",
    "UPDATE_MAINTENANCE_SCHEDULE",
    "START_MAINTENANCE",
    "STOP_MAINTENANCE",
    "DRAIN_AGENT",
    "DEACTIVATE_AGENT",
    "REACTIVATE_AGENT",
    "UPDATE_QUOTA",
    "SET_QUOTA",
    "REMOVE_QUOTA",
    "TEARDOWN",
    "MARK_AGENT_GONE",
];

/// Writes the answer to a call.
type Write = fn(&View<'_>, &Facts, &mut Sheet);

/// Calls that read the cluster.
const READS: [(&str, Write); 12] = [
    ("GET_STATE", |view, _, sheet| read::state(view, sheet)),
    ("GET_TASKS", |view, _, sheet| read::tasks(view, sheet)),
    ("GET_EXECUTORS", |view, _, sheet| {
        read::executors(view, sheet)
    }),
    ("GET_FRAMEWORKS", |view, _, sheet| {
        read::frameworks(view, sheet)
    }),
    ("GET_AGENTS", |view, _, sheet| read::agents(view, sheet)),
    ("GET_ROLES", |view, _, sheet| read::roles(view, sheet)),
    ("GET_WEIGHTS", |view, _, sheet| {
        read::get_weights(view, sheet)
    }),
    ("GET_QUOTA", |view, _, sheet| read::get_quota(view, sheet)),
    ("GET_OPERATIONS", |_, _, sheet| read::operations(sheet)),
    ("GET_METRICS", get_metrics),
    ("GET_MAINTENANCE_SCHEDULE", |view, _, sheet| {
        sheet.enter("get_maintenance_schedule");
        sheet.field("schedule", &maintenance::schedule(view.board));
        sheet.leave();
    }),
    ("GET_MAINTENANCE_STATUS", |view, facts, sheet| {
        sheet.enter("get_maintenance_status");
        sheet.field("status", &maintenance::status(view.board, facts.now));
        sheet.leave();
    }),
];

/// The call that opens the event stream.
const SUBSCRIBE: &str = "SUBSCRIBE";

/// Makes the body of a response.
type FixedBody = fn(&Facts) -> Value;

/// Calls whose responses do not depend on the cluster.
const FIXED: [(&str, FixedBody); 5] = [
    ("GET_HEALTH", |_| json!({"healthy": true})),
    ("GET_VERSION", |_| json!({"version_info": Facts::version()})),
    ("GET_LOGGING_LEVEL", |_| json!({"level": 0})),
    ("GET_MASTER", Facts::get_master),
    ("GET_FLAGS", |facts| {
        let flags = facts.flags().into_iter();
        let flags = flags.map(|(name, value)| json!({"name": name, "value": value}));
        json!({"flags": flags.collect::<Vec<_>>()})
    }),
];

/// The type of every call of the operator API.
#[must_use]
pub fn operator_calls() -> Vec<String> {
    let reads = READS
        .map(|(kind, _)| kind)
        .into_iter()
        .chain(FIXED.map(|(kind, _)| kind));
    let all: BTreeSet<&str> = reads.chain(WITH_BODY).chain([SUBSCRIBE]).collect();
    all.into_iter().map(str::to_owned).collect()
}

/// Answers a call.
pub(crate) async fn answer(
    office: &Office,
    caller: &Caller,
    asked: &Asked,
) -> Result<Answer, Refusal> {
    if asked.method != Method::POST {
        return Ok(not_allowed("POST", asked));
    }
    let call = judge(asked.header("content-type"), &asked.body)?;
    let format = Format::accepted(asked.header("accept")).ok_or_else(|| {
        let message = "Expecting 'Accept' to allow 'application/x-protobuf' or 'application/json'";
        Refusal::new(StatusCode::NOT_ACCEPTABLE, message)
    })?;
    let kind = call["type"].as_str().unwrap_or_default();
    let body = &call[kind.to_ascii_lowercase()];
    if kind == SUBSCRIBE {
        return subscribe(office, caller, format).await;
    }
    let facts = facts(office);
    if let Some(value) = fixed(kind, &facts) {
        let bytes = wire::encode(Message::MasterResponse, format, &value);
        return Ok(packed(format.media(), Coding::Plain, bytes.into()));
    }
    if let Some((kind, write)) = READS.iter().find(|(own, _)| *own == kind).copied() {
        let coding = Coding::of(asked);
        let name = format!("{kind} {format:?} {coding:?}");
        let page = office
            .mirror
            .page(&office.client, caller, &name, move |board| {
                let mut sheet = Sheet::new(Message::MasterResponse, format);
                sheet.field("type", &kind.into());
                write(&View::new(board), &facts, &mut sheet);
                coding.pack(sheet.end())
            });
        return Ok(packed(format.media(), coding, page.await?));
    }
    change(office, caller, kind, body).await
}

/// Performs a call that changes something.
pub(crate) async fn change(
    office: &Office,
    caller: &Caller,
    kind: &str,
    body: &Value,
) -> Result<Answer, Refusal> {
    if let Some(refusal) = missing(kind, body) {
        return Err(refusal);
    }
    let code = perform(office, caller, kind, body).await?;
    Ok(text(code, ""))
}

/// Reads a call, and judges it by itself.
pub(crate) fn judge(content_type: Option<&str>, body: &[u8]) -> Result<Value, Refusal> {
    let media =
        content_type.ok_or_else(|| Refusal::bad("Expecting 'Content-Type' to be present"))?;
    let format = Format::of(media).ok_or_else(|| {
        let message = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message)
    })?;
    let call = wire::decode(Message::MasterCall, format, body)
        .map_err(|why| Refusal::bad(format!("Failed to parse body into Call: {why}")))?;
    let kind = call["type"].as_str().unwrap_or("type");
    let field = kind.to_ascii_lowercase();
    let lacks = match kind {
        "type" => true,
        "UNKNOWN" => {
            return Err(Refusal::missing(
                "Calls of type UNKNOWN are not implemented",
            ));
        }
        kind => WITH_BODY.contains(&kind) && !call[&field].is_object(),
    };
    if lacks {
        let message = format!("Failed to validate master::Call: Expecting '{field}' to be present");
        return Err(Refusal::bad(message));
    }
    Ok(call)
}

/// Answers that do not depend on the cluster.
fn fixed(kind: &str, facts: &Facts) -> Option<Value> {
    let (_, body) = FIXED.iter().find(|(own, _)| *own == kind)?;
    let body = body(facts);
    Some(json!({"type": kind, kind.to_ascii_lowercase(): body}))
}

/// What Stoa has no counterpart of, and what to do instead.
fn missing(kind: &str, body: &Value) -> Option<Refusal> {
    Some(match kind {
        "CREATE_VOLUMES" | "DESTROY_VOLUMES" | "GROW_VOLUME" | "SHRINK_VOLUME" => Refusal::bad(
            format!("Invalid {kind} operation: Stoa has no persistent volumes yet"),
        ),
        "SET_LOGGING_LEVEL" => Refusal::bad(
            "The logging level is set when the server starts: stoa server --log-level LEVEL",
        ),
        "LIST_FILES" | "READ_FILE" => {
            let path = body["path"].as_str().unwrap_or_default();
            let message = format!(
                "No file '{path}': servers show none, and `stoa logs` shows what tasks write"
            );
            Refusal::new(StatusCode::NOT_FOUND, message)
        }
        _ => return None,
    })
}

fn get_metrics(view: &View<'_>, facts: &Facts, sheet: &mut Sheet) {
    let figures = metrics::all(view, facts);
    sheet.enter("get_metrics");
    let figures = figures
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}));
    sheet.list("metrics", figures);
    sheet.leave();
}
