//! `POST /api/v1`: validates a call in the same order as Mesos, then dispatches it.

use std::collections::BTreeSet;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use stoa_mesos_listener::{MesosRequest, MesosResponse, text};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};

use super::change::maintenance;
use super::edge::details;
use super::edge::perform::perform;
use super::edge::stream::subscribe;
use super::error::OperatorError;
use super::master_details::MasterDetails;
use super::metrics;
use super::read::{self, OperatorView};
use super::response::{ResponseEncoding, encoded_response, method_not_allowed};
use super::writer::ResponseWriter;
use crate::auth::MesosCaller;
use crate::operator::OperatorContext;

/// Calls that must contain a field named after the call type, in lower case.
const CALLS_WITH_BODY: [&str; 22] = [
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

/// Writes the response to a call.
type WriteResponseFn = fn(&OperatorView<'_>, &MasterDetails, &mut ResponseWriter);

/// Calls that read the cluster.
const READ_CALLS: [(&str, WriteResponseFn); 12] = [
    ("GET_STATE", |view, _, writer| read::state(view, writer)),
    ("GET_TASKS", |view, _, writer| read::tasks(view, writer)),
    ("GET_EXECUTORS", |view, _, writer| {
        read::executors(view, writer)
    }),
    ("GET_FRAMEWORKS", |view, _, writer| {
        read::frameworks(view, writer)
    }),
    ("GET_AGENTS", |view, _, writer| read::agents(view, writer)),
    ("GET_ROLES", |view, _, writer| read::roles(view, writer)),
    ("GET_WEIGHTS", |view, _, writer| {
        read::get_weights(view, writer)
    }),
    ("GET_QUOTA", |view, _, writer| read::get_quota(view, writer)),
    ("GET_OPERATIONS", |_, _, writer| read::operations(writer)),
    ("GET_METRICS", get_metrics),
    ("GET_MAINTENANCE_SCHEDULE", |view, _, writer| {
        writer.enter("get_maintenance_schedule");
        writer.field("schedule", &maintenance::schedule(view.snapshot));
        writer.leave();
    }),
    ("GET_MAINTENANCE_STATUS", |view, details, writer| {
        writer.enter("get_maintenance_status");
        writer.field("status", &maintenance::status(view.snapshot, details.now));
        writer.leave();
    }),
];

/// The call that opens the event stream.
const SUBSCRIBE: &str = "SUBSCRIBE";

/// Builds the body of a response.
type FixedBody = fn(&MasterDetails) -> Value;

/// Calls whose responses do not depend on the cluster.
const FIXED_CALLS: [(&str, FixedBody); 5] = [
    ("GET_HEALTH", |_| json!({"healthy": true})),
    (
        "GET_VERSION",
        |_| json!({"version_info": MasterDetails::version()}),
    ),
    ("GET_LOGGING_LEVEL", |_| json!({"level": 0})),
    ("GET_MASTER", MasterDetails::get_master),
    ("GET_FLAGS", |details| {
        let flags = details.flags().into_iter();
        let flags = flags.map(|(name, value)| json!({"name": name, "value": value}));
        json!({"flags": flags.collect::<Vec<_>>()})
    }),
];

/// Returns the types of all operator API calls.
#[must_use]
pub fn operator_calls() -> Vec<String> {
    let reads = READ_CALLS
        .map(|(kind, _)| kind)
        .into_iter()
        .chain(FIXED_CALLS.map(|(kind, _)| kind));
    let all: BTreeSet<&str> = reads.chain(CALLS_WITH_BODY).chain([SUBSCRIBE]).collect();
    all.into_iter().map(str::to_owned).collect()
}

/// Handles a call.
pub(crate) async fn handle(
    context: &OperatorContext,
    caller: &MesosCaller,
    request: &MesosRequest,
) -> Result<MesosResponse, OperatorError> {
    if request.method != Method::POST {
        return Ok(method_not_allowed("POST", request));
    }
    let call = decode_call(request.header("content-type"), &request.body)?;
    let format = MesosWireFormat::from_accept(request.header("accept")).ok_or_else(|| {
        let message = "Expecting 'Accept' to allow 'application/x-protobuf' or 'application/json'";
        OperatorError::new(StatusCode::NOT_ACCEPTABLE, message)
    })?;
    let kind = call["type"].as_str().unwrap_or_default();
    let body = &call[kind.to_ascii_lowercase()];
    if kind == SUBSCRIBE {
        return subscribe(context, caller, format).await;
    }
    let master_details = details(context);
    if let Some(value) = fixed_response(kind, &master_details) {
        let bytes = wire::encode(MesosMessageType::MasterResponse, format, &value);
        return Ok(encoded_response(
            format.media_type(),
            ResponseEncoding::Plain,
            bytes.into(),
        ));
    }
    if let Some((kind, write)) = READ_CALLS.iter().find(|(own, _)| *own == kind).copied() {
        let coding = ResponseEncoding::from_request(request);
        let name = format!("{kind} {format:?} {coding:?}");
        let page =
            context
                .cache
                .render_cached(&context.master.client, caller, &name, move |snapshot| {
                    let mut writer = ResponseWriter::new(MesosMessageType::MasterResponse, format);
                    writer.field("type", &kind.into());
                    write(&OperatorView::new(snapshot), &master_details, &mut writer);
                    coding.encode(writer.finish())
                });
        return Ok(encoded_response(format.media_type(), coding, page.await?));
    }
    execute_mutation(context, caller, kind, body).await
}

/// Executes a mutating call.
pub(crate) async fn execute_mutation(
    context: &OperatorContext,
    caller: &MesosCaller,
    kind: &str,
    body: &Value,
) -> Result<MesosResponse, OperatorError> {
    if let Some(error) = unsupported_error(kind, body) {
        return Err(error);
    }
    let code = perform(context, caller, kind, body).await?;
    Ok(text(code, ""))
}

/// Decodes a call and validates it without looking at cluster state.
pub(crate) fn decode_call(content_type: Option<&str>, body: &[u8]) -> Result<Value, OperatorError> {
    let media = content_type
        .ok_or_else(|| OperatorError::bad_request("Expecting 'Content-Type' to be present"))?;
    let format = MesosWireFormat::from_content_type(media).ok_or_else(|| {
        let message = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        OperatorError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message)
    })?;
    let call = wire::decode(MesosMessageType::MasterCall, format, body).map_err(|reason| {
        OperatorError::bad_request(format!("Failed to parse body into Call: {reason}"))
    })?;
    let kind = call["type"].as_str().unwrap_or("type");
    let field = kind.to_ascii_lowercase();
    let is_missing = match kind {
        "type" => true,
        "UNKNOWN" => {
            return Err(OperatorError::not_implemented(
                "Calls of type UNKNOWN are not implemented",
            ));
        }
        kind => CALLS_WITH_BODY.contains(&kind) && !call[&field].is_object(),
    };
    if is_missing {
        let message = format!("Failed to validate master::Call: Expecting '{field}' to be present");
        return Err(OperatorError::bad_request(message));
    }
    Ok(call)
}

/// Returns the response to a call that does not depend on the cluster.
fn fixed_response(kind: &str, details: &MasterDetails) -> Option<Value> {
    let (_, body) = FIXED_CALLS.iter().find(|(own, _)| *own == kind)?;
    let body = body(details);
    Some(json!({"type": kind, kind.to_ascii_lowercase(): body}))
}

/// Returns an error, with an alternative if there is one, for calls that Stoa does not support.
fn unsupported_error(kind: &str, body: &Value) -> Option<OperatorError> {
    Some(match kind {
        "SET_LOGGING_LEVEL" => OperatorError::bad_request(
            "The logging level is set when the server starts: stoa server --log-level LEVEL",
        ),
        "LIST_FILES" | "READ_FILE" => {
            let path = body["path"].as_str().unwrap_or_default();
            let message = format!(
                "No file '{path}': servers do not expose files; use `stoa logs` for task output"
            );
            OperatorError::new(StatusCode::NOT_FOUND, message)
        }
        _ => return None,
    })
}

fn get_metrics(view: &OperatorView<'_>, details: &MasterDetails, writer: &mut ResponseWriter) {
    let values = metrics::collect(view, details);
    writer.enter("get_metrics");
    let values = values
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}));
    writer.list("metrics", values);
    writer.leave();
}
