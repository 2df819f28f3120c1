//! The paths that Mesos's master has beside its API, as tools ask for them.

use door::{Answer, Asked, text};
use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use super::answer::{Coding, not_allowed, packed};
use super::board::Board;
use super::call::change;
use super::change::maintenance;
use super::edge::facts;
use super::facts::Facts;
use super::legacy;
use super::metrics;
use super::query::Query;
use super::read::{self, View};
use super::refusal::Refusal;
use super::sheet::Sheet;
use crate::callers::Caller;
use crate::office::Office;

const JSON: &str = "application/json";

/// Where a page is a script that calls a function.
const SCRIPT: &str = "text/javascript";

/// Who opens the address in a browser reads this.
const WELCOME: &str = "This is Stoa, which answers Apache Mesos's API here.\n\n\
    Frameworks: POST /api/v1/scheduler\nOperators:  POST /api/v1\n\
    Pages:      /state /state-summary /slaves /frameworks /tasks /roles /metrics/snapshot\n";

/// Pages that show the cluster.
const PAGES: [(&str, legacy::Write); 8] = [
    ("/state", legacy::state),
    ("/state-summary", legacy::summary),
    ("/slaves", legacy::slaves),
    ("/frameworks", legacy::frameworks),
    ("/tasks", legacy::tasks),
    ("/roles", legacy::roles),
    ("/quota", |view, _, _, sheet| {
        sheet.fields(&read::quotas(view.board))
    }),
    ("/metrics/snapshot", |view, facts, _, sheet| {
        sheet.fields(&json!(metrics::all(view, facts)));
    }),
];

/// What one of the short pages shows.
#[derive(Clone, Copy)]
enum ShortPage {
    Text(&'static str),
    Redirect,
    Server(fn(&Facts) -> Value),
    Cluster(fn(&Board, &Facts) -> Value),
    File,
}

const SHORT_PAGES: [(&str, ShortPage); 12] = [
    ("/", ShortPage::Text(WELCOME)),
    ("/health", ShortPage::Text("")),
    ("/redirect", ShortPage::Redirect),
    ("/version", ShortPage::Server(|_| Facts::version())),
    (
        "/flags",
        ShortPage::Server(|facts| json!({"flags": facts.flags()})),
    ),
    (
        "/weights",
        ShortPage::Cluster(|board, _| read::weights(board).into()),
    ),
    (
        "/maintenance/schedule",
        ShortPage::Cluster(|board, _| maintenance::schedule(board)),
    ),
    (
        "/maintenance/status",
        ShortPage::Cluster(|board, facts| maintenance::status(board, facts.now)),
    ),
    ("/files/debug", ShortPage::Server(|_| json!({}))),
    ("/files/browse", ShortPage::File),
    ("/files/read", ShortPage::File),
    ("/files/download", ShortPage::File),
];

/// Where a form has the arguments of its call.
#[derive(Clone, Copy)]
enum FormBody {
    Empty,
    FrameworkId,
    /// An agent, and a list in the parameter of this name.
    Resources(&'static str),
    Json,
    /// JSON that becomes this field of the call.
    JsonField(&'static str),
    /// The rest of the path is a role.
    RoleInPath,
}

/// Requests that change something: method, path, and the call of the v1 API that they stand for.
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

/// The paths of all pages and forms.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    let pages = PAGES.map(|(path, _)| path).into_iter();
    pages
        .chain(SHORT_PAGES.map(|(path, _)| path))
        .chain(FORMS.map(|(_, path, ..)| path))
}

/// Whether `path`, given without slashes at its ends, is that of a table's row.
pub(crate) fn is_at(row: &str, path: &str) -> bool {
    row.strip_prefix('/') == Some(path)
}

/// Answers a path, given without slashes at its ends.
pub(crate) async fn answer(
    office: &Office,
    caller: &Caller,
    asked: &Asked,
    path: &str,
) -> Result<Answer, Refusal> {
    let query = Query::read(asked.query.as_deref().unwrap_or_default());
    if let Some((kind, body)) = form(&asked.method, path, &asked.body) {
        return change(office, caller, kind, &body?).await;
    }
    if let Some((name, write)) = PAGES.iter().find(|(own, _)| is_at(own, path)).copied() {
        if asked.method != Method::GET {
            return Ok(not_allowed(methods(path), asked));
        }
        let coding = Coding::of(asked);
        let name = format!("{name} {query:?} {coding:?}");
        let (facts, asks) = (facts(office), query.clone());
        let page = office
            .mirror
            .page(&office.client, caller, &name, move |board| {
                let mut sheet = Sheet::page();
                write(&View::new(board), &facts, &asks, &mut sheet);
                coding.pack(called(&asks, sheet.end()))
            });
        return Ok(packed(media(&query), coding, page.await?));
    }
    let Some((_, page)) = SHORT_PAGES.into_iter().find(|(own, _)| is_at(own, path)) else {
        let message = format!("No page '{}' here", asked.path);
        return Err(Refusal::new(StatusCode::NOT_FOUND, message));
    };
    let shown = match page {
        ShortPage::Text(words) => return Ok(text(StatusCode::OK, words)),
        ShortPage::Redirect => return Ok(redirect(office, asked)),
        ShortPage::Server(show) => show(&facts(office)),
        ShortPage::Cluster(show) => {
            let board = office.mirror.visible(&office.client, caller).await?;
            show(&board, &facts(office))
        }
        ShortPage::File => {
            let file = query.get("path").filter(|path| !path.is_empty());
            let file = file.ok_or_else(|| Refusal::bad("Expecting 'path=value' in query.\n"))?;
            return change(office, caller, "READ_FILE", &json!({"path": file})).await;
        }
    };
    if asked.method != Method::GET {
        return Ok(not_allowed(methods(path), asked));
    }
    let bytes = called(&query, shown.to_string().into_bytes());
    Ok(packed(media(&query), Coding::Plain, bytes.into()))
}

/// The methods of a page.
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

/// The page as an argument of the function that the client names.
fn called(query: &Query, page: Vec<u8>) -> Vec<u8> {
    match query.callback() {
        Some(name) => [name.as_bytes(), b"(", page.as_slice(), b");"].concat(),
        None => page,
    }
}

/// Any server answers for the cluster, so the leader is where the client asked.
fn redirect(office: &Office, asked: &Asked) -> Answer {
    let host = asked.header("host").filter(|host| !host.is_empty());
    let place = host.map_or_else(|| office.address.to_string(), str::to_owned);
    let mut answer = text(StatusCode::TEMPORARY_REDIRECT, "");
    if let Ok(place) = HeaderValue::try_from(format!("//{place}")) {
        answer.headers_mut().insert(LOCATION, place);
    }
    answer
}

/// The call that a form stands for.
type Form = (&'static str, Result<Value, Refusal>);

/// Requests that change something, as calls of the v1 API.
fn form(method: &Method, path: &str, body: &[u8]) -> Option<Form> {
    let whole = || {
        let read = serde_json::from_slice::<Value>(body);
        read.map_err(|error| Refusal::bad(format!("Failed to parse the body as JSON: {error}")))
    };
    let fields = Query::read(&String::from_utf8_lossy(body));
    let field = |name: &str| {
        let found = fields.get(name).map(str::to_owned);
        found.ok_or_else(|| {
            Refusal::bad(format!(
                "Missing '{name}' query parameter in the request body"
            ))
        })
    };
    let resources = |name: &str| {
        let agent = field("slaveId")?;
        let list: Value = serde_json::from_str(&field(name)?)
            .map_err(|error| Refusal::bad(format!("Error in parsing '{name}': {error}")))?;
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
