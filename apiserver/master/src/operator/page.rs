//! Routes the master's legacy HTTP endpoints.

use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use mesos_listener::{MesosRequest, MesosResponse, text};
use serde_json::{Value, json};

use super::call::change;
use super::change::maintenance;
use super::edge::details;
use super::error::OperatorError;
use super::legacy;
use super::master_details::MasterDetails;
use super::metrics;
use super::query::Query;
use super::read::{self, OperatorView};
use super::response::{ResponseEncoding, encoded_response, not_allowed};
use super::snapshot::OperatorSnapshot;
use super::writer::ResponseWriter;
use crate::auth::MesosCaller;
use crate::operator::OperatorContext;

const JSON: &str = "application/json";

/// Media type of JSONP responses.
const SCRIPT: &str = "text/javascript";

/// The text served at `/`.
const WELCOME: &str = "This is Stoa, serving the Apache Mesos API.\n\nFrameworks: POST \
     /api/v1/scheduler\nOperators:  POST /api/v1\nPages:      /state /state-summary /slaves \
     /frameworks /tasks /roles /metrics/snapshot\n";

/// Endpoints that render cluster state.
const PAGES: [(&str, legacy::WriteEndpointFn); 8] = [
    ("/state", legacy::state),
    ("/state-summary", legacy::summary),
    ("/slaves", legacy::slaves),
    ("/frameworks", legacy::frameworks),
    ("/tasks", legacy::tasks),
    ("/roles", legacy::roles),
    ("/quota", |view, _, _, writer| {
        writer.fields(&read::quotas(view.snapshot))
    }),
    ("/metrics/snapshot", |view, details, _, writer| {
        writer.fields(&json!(metrics::all(view, details)));
    }),
];

/// The response of a small, uncached endpoint.
#[derive(Clone, Copy)]
enum ShortPage {
    Text(&'static str),
    Redirect,
    Server(fn(&MasterDetails) -> Value),
    Cluster(fn(&OperatorSnapshot, &MasterDetails) -> Value),
    File,
}

const SHORT_PAGES: [(&str, ShortPage); 12] = [
    ("/", ShortPage::Text(WELCOME)),
    ("/health", ShortPage::Text("")),
    ("/redirect", ShortPage::Redirect),
    ("/version", ShortPage::Server(|_| MasterDetails::version())),
    (
        "/flags",
        ShortPage::Server(|details| json!({"flags": details.flags()})),
    ),
    (
        "/weights",
        ShortPage::Cluster(|snapshot, _| read::weights(snapshot).into()),
    ),
    (
        "/maintenance/schedule",
        ShortPage::Cluster(|snapshot, _| maintenance::schedule(snapshot)),
    ),
    (
        "/maintenance/status",
        ShortPage::Cluster(|snapshot, details| maintenance::status(snapshot, details.now)),
    ),
    ("/files/debug", ShortPage::Server(|_| json!({}))),
    ("/files/browse", ShortPage::File),
    ("/files/read", ShortPage::File),
    ("/files/download", ShortPage::File),
];

/// Where a legacy request carries the arguments of its call.
#[derive(Clone, Copy)]
enum FormBody {
    Empty,
    FrameworkId,
    /// Form parameters: an agent id, and a list under this name.
    Resources(&'static str),
    Json,
    /// JSON that becomes this field of the call.
    JsonField(&'static str),
    /// The rest of the path is a role.
    RoleInPath,
}

/// Mutating legacy requests: method, path and the equivalent v1 call.
const FORMS: [(&str, &str, &str, FormBody); 13] = [
    ("POST", "/teardown", "TEARDOWN", FormBody::FrameworkId),
    (
        "POST",
        "/reserve",
        "RESERVE_RESOURCES",
        FormBody::Resources("resources"),
    ),
    (
        "POST",
        "/unreserve",
        "UNRESERVE_RESOURCES",
        FormBody::Resources("resources"),
    ),
    (
        "POST",
        "/create-volumes",
        "CREATE_VOLUMES",
        FormBody::Resources("volumes"),
    ),
    (
        "POST",
        "/destroy-volumes",
        "DESTROY_VOLUMES",
        FormBody::Resources("volumes"),
    ),
    (
        "PUT",
        "/weights",
        "UPDATE_WEIGHTS",
        FormBody::JsonField("weight_infos"),
    ),
    (
        "POST",
        "/quota",
        "SET_QUOTA",
        FormBody::JsonField("quota_request"),
    ),
    ("DELETE", "/quota/", "REMOVE_QUOTA", FormBody::RoleInPath),
    (
        "POST",
        "/maintenance/schedule",
        "UPDATE_MAINTENANCE_SCHEDULE",
        FormBody::JsonField("schedule"),
    ),
    ("POST", "/machine/down", "START_MAINTENANCE", FormBody::Json),
    ("POST", "/machine/up", "STOP_MAINTENANCE", FormBody::Json),
    (
        "POST",
        "/logging/toggle",
        "SET_LOGGING_LEVEL",
        FormBody::Empty,
    ),
    (
        "GET",
        "/logging/toggle",
        "SET_LOGGING_LEVEL",
        FormBody::Empty,
    ),
];

/// Returns the paths of all legacy endpoints.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    let pages = PAGES.map(|(path, _)| path).into_iter();
    pages
        .chain(SHORT_PAGES.map(|(path, _)| path))
        .chain(FORMS.map(|(_, path, ..)| path))
}

/// Returns true if `path`, without outer slashes, matches the path of a table row.
pub(crate) fn is_at(row: &str, path: &str) -> bool {
    row.strip_prefix('/') == Some(path)
}

/// Handles a request for `path`, given without outer slashes.
pub(crate) async fn handle(
    context: &OperatorContext,
    caller: &MesosCaller,
    request: &MesosRequest,
    path: &str,
) -> Result<MesosResponse, OperatorError> {
    let query = Query::read(request.query.as_deref().unwrap_or_default());
    if let Some((kind, body)) = form(&request.method, path, &request.body) {
        return change(context, caller, kind, &body?).await;
    }
    if let Some((name, write)) = PAGES.iter().find(|(own, _)| is_at(own, path)).copied() {
        if request.method != Method::GET {
            return Ok(not_allowed(methods(path), request));
        }
        let coding = ResponseEncoding::of(request);
        let name = format!("{name} {query:?} {coding:?}");
        let (master_details, params) = (details(context), query.clone());
        let page = context
            .cache
            .page(&context.master.client, caller, &name, move |snapshot| {
                let mut writer = ResponseWriter::page();
                write(
                    &OperatorView::new(snapshot),
                    &master_details,
                    &params,
                    &mut writer,
                );
                coding.encode(wrap_jsonp(&params, writer.finish()))
            });
        return Ok(encoded_response(media(&query), coding, page.await?));
    }
    let Some((_, page)) = SHORT_PAGES.into_iter().find(|(own, _)| is_at(own, path)) else {
        let message = format!("No page '{}' here", request.path);
        return Err(OperatorError::new(StatusCode::NOT_FOUND, message));
    };
    let shown = match page {
        ShortPage::Text(words) => return Ok(text(StatusCode::OK, words)),
        ShortPage::Redirect => return Ok(redirect(context, request)),
        ShortPage::Server(show) => show(&details(context)),
        ShortPage::Cluster(show) => {
            let snapshot = context
                .cache
                .visible(&context.master.client, caller)
                .await?;
            show(&snapshot, &details(context))
        }
        ShortPage::File => {
            let file = query.get("path").filter(|path| !path.is_empty());
            let file = file
                .ok_or_else(|| OperatorError::bad_request("Expecting 'path=value' in query.\n"))?;
            return change(context, caller, "READ_FILE", &json!({"path": file})).await;
        }
    };
    if request.method != Method::GET {
        return Ok(not_allowed(methods(path), request));
    }
    let bytes = wrap_jsonp(&query, shown.to_string().into_bytes());
    Ok(encoded_response(
        media(&query),
        ResponseEncoding::Plain,
        bytes.into(),
    ))
}

/// Returns the methods that an endpoint allows.
fn methods(path: &str) -> &'static str {
    match path {
        "quota" => "GET, POST, DELETE",
        "weights" => "GET, PUT",
        "maintenance/schedule" => "GET, POST",
        _ => "GET",
    }
}

fn media(query: &Query) -> &'static str {
    query.callback().map_or(JSON, |_| SCRIPT)
}

/// Wraps the body in the JSONP callback, if the client named one.
fn wrap_jsonp(query: &Query, page: Vec<u8>) -> Vec<u8> {
    match query.callback() {
        Some(name) => [name.as_bytes(), b"(", page.as_slice(), b");"].concat(),
        None => page,
    }
}

/// Redirects to the host that the client used, because every server acts as the leader.
fn redirect(context: &OperatorContext, request: &MesosRequest) -> MesosResponse {
    let host = request.header("host").filter(|host| !host.is_empty());
    let place = host.map_or_else(|| context.master.address.to_string(), str::to_owned);
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, "");
    if let Ok(place) = HeaderValue::try_from(format!("//{place}")) {
        response.headers_mut().insert(LOCATION, place);
    }
    response
}

/// The v1 call that is equivalent to a legacy request.
type TranslatedCall = (&'static str, Result<Value, OperatorError>);

/// Translates a mutating legacy request to a v1 call.
fn form(method: &Method, path: &str, body: &[u8]) -> Option<TranslatedCall> {
    let whole = || {
        let read = serde_json::from_slice::<Value>(body);
        read.map_err(|error| {
            OperatorError::bad_request(format!("Failed to parse the body as JSON: {error}"))
        })
    };
    let fields = Query::read(&String::from_utf8_lossy(body));
    let field = |name: &str| {
        let found = fields.get(name).map(str::to_owned);
        found.ok_or_else(|| {
            OperatorError::bad_request(format!(
                "Missing '{name}' query parameter in the request body"
            ))
        })
    };
    let resources = |name: &str| {
        let agent = field("slaveId")?;
        let list: Value = serde_json::from_str(&field(name)?).map_err(|error| {
            OperatorError::bad_request(format!("Error in parsing '{name}': {error}"))
        })?;
        Ok(json!({"agent_id": {"value": agent}, "resources": list}))
    };
    let mut forms = FORMS
        .into_iter()
        .filter(|(own, ..)| method.as_str() == *own);
    forms.find_map(|(_, own, kind, arguments)| {
        let call = match arguments {
            FormBody::RoleInPath => Ok(json!({"role": path.strip_prefix(own.strip_prefix('/')?)?})),
            _ if !is_at(own, path) => return None,
            FormBody::Empty => Ok(json!({})),
            FormBody::FrameworkId => {
                field("frameworkId").map(|id| json!({"framework_id": {"value": id}}))
            }
            FormBody::Resources(name) => resources(name),
            FormBody::Json => whole(),
            FormBody::JsonField(name) => whole().map(|value| json!({name: value})),
        };
        Some((kind, call))
    })
}
