//! Routes the master's legacy HTTP endpoints.

use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::value_budget::{VALUES_MAX, check_json};
use stoa_mesos_listener::{MesosRequest, MesosResponse, text};

use super::call::execute_mutation;
use super::change::maintenance;
use super::edge::details;
use super::error::OperatorError;
use super::legacy;
use super::master_details::MasterDetails;
use super::metrics;
use super::query::Query;
use super::read::{self, OperatorView};
use super::response::{ResponseEncoding, encoded_response, method_not_allowed};
use super::snapshot::OperatorSnapshot;
use super::writer::ResponseWriter;
use crate::auth::MesosCaller;
use crate::operator::OperatorContext;

const JSON: &str = "application/json";

/// Media type of JSONP responses.
const JAVASCRIPT: &str = "text/javascript";

/// The text served at `/`.
const INDEX_TEXT: &str = "This is Stoa, serving the Apache Mesos API.\n\nFrameworks: POST \
     /api/v1/scheduler\nOperators:  POST /api/v1\nPages:      /state /state-summary /slaves \
     /frameworks /tasks /roles /metrics/snapshot\n";

/// Endpoints that render cluster state.
const STATE_ENDPOINTS: [(&str, legacy::WriteEndpointFn); 8] = [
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
        writer.fields(&json!(metrics::collect(view, details)));
    }),
];

/// The response of a small, uncached endpoint.
#[derive(Clone, Copy)]
enum SmallEndpoint {
    Text(&'static str),
    Redirect,
    Server(fn(&MasterDetails) -> Value),
    Cluster(fn(&OperatorSnapshot, &MasterDetails) -> Value),
    File,
}

const SMALL_ENDPOINTS: [(&str, SmallEndpoint); 12] = [
    ("/", SmallEndpoint::Text(INDEX_TEXT)),
    ("/health", SmallEndpoint::Text("")),
    ("/redirect", SmallEndpoint::Redirect),
    (
        "/version",
        SmallEndpoint::Server(|_| MasterDetails::version()),
    ),
    (
        "/flags",
        SmallEndpoint::Server(|details| json!({"flags": details.flags()})),
    ),
    (
        "/weights",
        SmallEndpoint::Cluster(|snapshot, _| read::weights(snapshot).into()),
    ),
    (
        "/maintenance/schedule",
        SmallEndpoint::Cluster(|snapshot, _| maintenance::schedule(snapshot)),
    ),
    (
        "/maintenance/status",
        SmallEndpoint::Cluster(|snapshot, details| maintenance::status(snapshot, details.now)),
    ),
    ("/files/debug", SmallEndpoint::Server(|_| json!({}))),
    ("/files/browse", SmallEndpoint::File),
    ("/files/read", SmallEndpoint::File),
    ("/files/download", SmallEndpoint::File),
];

/// The part of a legacy request that holds the arguments of the equivalent v1 call.
#[derive(Clone, Copy)]
enum LegacyCallArguments {
    Empty,
    FrameworkId,
    /// The arguments are form parameters: an agent id, and a list of resources in the parameter
    /// with this name.
    Resources(&'static str),
    Json,
    /// The body is JSON, and becomes the field with this name in the v1 call.
    JsonField(&'static str),
    /// The rest of the path is a role.
    RoleInPath,
}

/// Mutating legacy requests: method, path and the equivalent v1 call.
const LEGACY_CALLS: [(&str, &str, &str, LegacyCallArguments); 13] = [
    (
        "POST",
        "/teardown",
        "TEARDOWN",
        LegacyCallArguments::FrameworkId,
    ),
    (
        "POST",
        "/reserve",
        "RESERVE_RESOURCES",
        LegacyCallArguments::Resources("resources"),
    ),
    (
        "POST",
        "/unreserve",
        "UNRESERVE_RESOURCES",
        LegacyCallArguments::Resources("resources"),
    ),
    (
        "POST",
        "/create-volumes",
        "CREATE_VOLUMES",
        LegacyCallArguments::Resources("volumes"),
    ),
    (
        "POST",
        "/destroy-volumes",
        "DESTROY_VOLUMES",
        LegacyCallArguments::Resources("volumes"),
    ),
    (
        "PUT",
        "/weights",
        "UPDATE_WEIGHTS",
        LegacyCallArguments::JsonField("weight_infos"),
    ),
    (
        "POST",
        "/quota",
        "SET_QUOTA",
        LegacyCallArguments::JsonField("quota_request"),
    ),
    (
        "DELETE",
        "/quota/",
        "REMOVE_QUOTA",
        LegacyCallArguments::RoleInPath,
    ),
    (
        "POST",
        "/maintenance/schedule",
        "UPDATE_MAINTENANCE_SCHEDULE",
        LegacyCallArguments::JsonField("schedule"),
    ),
    (
        "POST",
        "/machine/down",
        "START_MAINTENANCE",
        LegacyCallArguments::Json,
    ),
    (
        "POST",
        "/machine/up",
        "STOP_MAINTENANCE",
        LegacyCallArguments::Json,
    ),
    (
        "POST",
        "/logging/toggle",
        "SET_LOGGING_LEVEL",
        LegacyCallArguments::Empty,
    ),
    (
        "GET",
        "/logging/toggle",
        "SET_LOGGING_LEVEL",
        LegacyCallArguments::Empty,
    ),
];

/// Returns the paths of all legacy endpoints.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    let pages = STATE_ENDPOINTS.map(|(path, _)| path).into_iter();
    pages
        .chain(SMALL_ENDPOINTS.map(|(path, _)| path))
        .chain(LEGACY_CALLS.map(|(_, path, ..)| path))
}

/// Returns true if the request path `path` matches `row`, a path from one of the endpoint tables.
/// `path` must have no leading or trailing slash.
pub(crate) fn matches_path(row: &str, path: &str) -> bool {
    row.strip_prefix('/') == Some(path)
}

/// Handles a request for `path`, given without outer slashes.
pub(crate) async fn handle(
    context: &OperatorContext,
    caller: &MesosCaller,
    request: &MesosRequest,
    path: &str,
) -> Result<MesosResponse, OperatorError> {
    let query = Query::parse(request.query.as_deref().unwrap_or_default());
    if let Some((kind, body)) = translate_call(&request.method, path, &request.body) {
        return execute_mutation(context, caller, kind, &body?).await;
    }
    if let Some((name, write)) = STATE_ENDPOINTS
        .iter()
        .find(|(own, _)| matches_path(own, path))
        .copied()
    {
        if request.method != Method::GET {
            return Ok(method_not_allowed(allowed_methods(path), request));
        }
        let coding = ResponseEncoding::from_request(request);
        let name = format!("{name} {query:?} {coding:?}");
        let master_details = details(context);
        let params = query.clone();
        let page =
            context
                .cache
                .render_cached(&context.master.client, caller, &name, move |snapshot| {
                    let mut writer = ResponseWriter::legacy_json();
                    write(
                        &OperatorView::new(snapshot),
                        &master_details,
                        &params,
                        &mut writer,
                    );
                    coding.encode(wrap_jsonp(&params, writer.finish()))
                });
        return Ok(encoded_response(media_type(&query), coding, page.await?));
    }
    let Some((_, page)) = SMALL_ENDPOINTS
        .into_iter()
        .find(|(own, _)| matches_path(own, path))
    else {
        let message = format!("No page '{}' here", request.path);
        return Err(OperatorError::new(StatusCode::NOT_FOUND, message));
    };
    let output = match page {
        SmallEndpoint::Text(words) => return Ok(text(StatusCode::OK, words)),
        SmallEndpoint::Redirect => return Ok(redirect(context, request)),
        SmallEndpoint::Server(show) => show(&details(context)),
        SmallEndpoint::Cluster(show) => {
            let snapshot = context
                .cache
                .visible_snapshot(&context.master.client, caller)
                .await?;
            show(&snapshot, &details(context))
        }
        SmallEndpoint::File => {
            let file = query.get("path").filter(|path| !path.is_empty());
            let file = file
                .ok_or_else(|| OperatorError::bad_request("Expecting 'path=value' in query.\n"))?;
            return execute_mutation(context, caller, "READ_FILE", &json!({"path": file})).await;
        }
    };
    if request.method != Method::GET {
        return Ok(method_not_allowed(allowed_methods(path), request));
    }
    let bytes = wrap_jsonp(&query, output.to_string().into_bytes());
    Ok(encoded_response(
        media_type(&query),
        ResponseEncoding::Plain,
        bytes.into(),
    ))
}

/// Returns the methods that an endpoint allows.
fn allowed_methods(path: &str) -> &'static str {
    match path {
        "quota" => "GET, POST, DELETE",
        "weights" => "GET, PUT",
        "maintenance/schedule" => "GET, POST",
        _ => "GET",
    }
}

fn media_type(query: &Query) -> &'static str {
    query.jsonp_callback().map_or(JSON, |_| JAVASCRIPT)
}

/// Wraps the body in the JSONP callback, if the client named one.
fn wrap_jsonp(query: &Query, page: Vec<u8>) -> Vec<u8> {
    match query.jsonp_callback() {
        Some(name) => [name.as_bytes(), b"(", page.as_slice(), b");"].concat(),
        None => page,
    }
}

/// Redirects to the host that the client used, because every server acts as the leader.
fn redirect(context: &OperatorContext, request: &MesosRequest) -> MesosResponse {
    let host = request.header("host").filter(|host| !host.is_empty());
    let location = host.map_or_else(|| context.master.address.to_string(), str::to_owned);
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, "");
    if let Ok(location) = HeaderValue::try_from(format!("//{location}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// The v1 call that is equivalent to a legacy request.
type TranslatedCall = (&'static str, Result<Value, OperatorError>);

fn parse_json(text: &[u8]) -> Result<Value, String> {
    check_json(text, VALUES_MAX).map_err(|error| format!("it {error}"))?;
    codec::from_slice(text).map_err(|error| error.to_string())
}

/// Translates a mutating legacy request to a v1 call.
fn translate_call(method: &Method, path: &str, body: &[u8]) -> Option<TranslatedCall> {
    let parse_body = || {
        let read = parse_json(body);
        read.map_err(|error| {
            OperatorError::bad_request(format!("Failed to parse the body as JSON: {error}"))
        })
    };
    let fields = Query::parse(&String::from_utf8_lossy(body));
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
        let list = parse_json(field(name)?.as_bytes()).map_err(|error| {
            OperatorError::bad_request(format!("Error in parsing '{name}': {error}"))
        })?;
        Ok(json!({"agent_id": {"value": agent}, "resources": list}))
    };
    let mut forms = LEGACY_CALLS
        .into_iter()
        .filter(|(own, ..)| method.as_str() == *own);
    forms.find_map(|(_, own, kind, arguments)| {
        let call = match arguments {
            LegacyCallArguments::RoleInPath => {
                Ok(json!({"role": path.strip_prefix(own.strip_prefix('/')?)?}))
            }
            _ if !matches_path(own, path) => return None,
            LegacyCallArguments::Empty => Ok(json!({})),
            LegacyCallArguments::FrameworkId => {
                field("frameworkId").map(|id| json!({"framework_id": {"value": id}}))
            }
            LegacyCallArguments::Resources(name) => resources(name),
            LegacyCallArguments::Json => parse_body(),
            LegacyCallArguments::JsonField(name) => parse_body().map(|value| json!({name: value})),
        };
        Some((kind, call))
    })
}
