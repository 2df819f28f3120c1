//! `log`, `archive` and `files/PAGE` of a RunHistory: proxies the log and the files of a row to
//! the agent that keeps them.
//!
//! The parameters `uid` and `attempt` select the row's source. The agent's name and the users who may
//! read the files come from the store, never from the request. An archive without `uid` is that of an array.

mod array_archive;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};
use hyper::body::Incoming;
use stoa_client::pipe::FRAMED_MEDIA_TYPE;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunSource;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::params::Params;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::task_subresources::LOG_PARAMETERS;
use stoa_objects::{keys, object};
use stoa_registry::read::ReadRevision;
use stoa_store::StoreView;
use tokio::task::spawn_blocking;

use super::{agent_proxy, exec, sandbox_files, saved_logs};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::{response, websocket};
use crate::run_sources::{self, PLURAL};

/// Streams a row's log from its source's agent.
pub(crate) async fn row_log(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let socket = websocket::upgrade_request(&request)?;
    let found = find_source(&context, &info).await?;
    let response = log(&context, info, &found.source).await;
    let response = response.map_err(|failure| found.explain(failure))?;
    Ok(match socket {
        Some(socket) => socket
            .binary()
            .serve(response, context.limits.header_timeout),
        None => response,
    })
}

/// Streams the files of a row or of an array. They can hold secrets, so this is admitted as an exec.
pub(crate) async fn row_archive(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    if info.params.other("uid").is_none() {
        return Box::pin(array_archive::handle(&context, info)).await;
    }
    let found = find_source(&context, &info).await?;
    let response = archive(&context, info, &found.source).await;
    response.map_err(|failure| found.explain(failure))
}

/// Serves `files/browse`, `files/read` and `files/download` of a row, like those of a task.
pub(crate) async fn row_files(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let found = find_source(&context, &info).await?;
    let response = files(&context, info, &found.source).await;
    response.map_err(|failure| found.explain(failure))
}

async fn find_source(context: &ApiContext, info: &RequestInfo) -> Result<FoundSource, StatusError> {
    let selector = SourceSelector::new(&info.path, &info.params)?;
    let view = context.engine.view(ReadRevision::Latest).await?;
    let found = spawn_blocking(move || selector.find(&view)).await;
    found.map_err(StatusError::internal)?
}

async fn log(
    context: &ApiContext,
    info: RequestInfo,
    source: &RunSource,
) -> Result<Response, StatusError> {
    let mut query = agent_proxy::passed_query(LOG_PARAMETERS, &info.params)?;
    query += &agent_proxy::passed_query(&["indexes", "run"], &info.params)?;
    if source.is_pod && info.params.flag("previous") {
        query += "&previous=true";
    }
    let opened = match call_agent(context, &info, source, "log", &query).await {
        Ok(response) if response.status().is_success() => Ok(response),
        Ok(response) => {
            let code = response.status().as_u16();
            let text = agent_proxy::error_text(response.into_body()).await;
            Err(agent_proxy::agent_failure(code, "log", &source.task, &text))
        }
        Err(failure) => Err(failure),
    };
    let (head, body) = match opened {
        Err(failure) if matches!(failure.code(), 404 | 503) => {
            return saved_logs::respond_for_row(context, &info, source, failure);
        }
        opened => opened?.into_parts(),
    };

    let guard = context.reauthorizer.register(info.grant);
    let mut response = response::text(200, Body::new(guard.wrap(body, |_| Bytes::new())));
    let framed = HeaderValue::from_static(FRAMED_MEDIA_TYPE);
    if head.headers.get(CONTENT_TYPE) == Some(&framed) {
        response.headers_mut().insert(CONTENT_TYPE, framed);
    }
    Ok(response)
}

async fn archive(
    context: &ApiContext,
    info: RequestInfo,
    source: &RunSource,
) -> Result<Response, StatusError> {
    let file = sandbox_files::requested_path(&info.params);
    let pods = std::slice::from_ref(&source.task);
    admit_files(context, &info, "archive", &file, &source.private_to, pods).await?;

    let mut query = agent_proxy::passed_query(&["index", "run"], &info.params)?;
    query += &format!("&path={}", sandbox_files::percent_encode(&file));
    let response = call_agent(context, &info, source, "files/archive", &query).await?;
    sandbox_files::relay(context, info, &source.task, &file, response).await
}

async fn files(
    context: &ApiContext,
    info: RequestInfo,
    source: &RunSource,
) -> Result<Response, StatusError> {
    let page = info.subresource().trim_start_matches("files/");
    let file = sandbox_files::requested_path(&info.params);
    let mut of_page = info.params.clone();
    of_page
        .others
        .retain(|(key, _)| !matches!(key.as_str(), "uid" | "task" | "index" | "run"));
    let mut query = agent_proxy::passed_query(&["index", "run"], &info.params)?;
    query += &format!("&{}", sandbox_files::agent_query(page, &file, &of_page)?);

    let pods = std::slice::from_ref(&source.task);
    admit_files(context, &info, page, &file, &source.private_to, pods).await?;
    let response = call_agent(context, &info, source, info.subresource(), &query).await?;
    sandbox_files::relay(context, info, &source.task, &file, response).await
}

/// Refuses the files of runs that are private to other users, or that admission denies for one of the Pods.
async fn admit_files(
    context: &ApiContext,
    info: &RequestInfo,
    page: &str,
    file: &str,
    private_to: &[String],
    pods: &[String],
) -> Result<(), StatusError> {
    let relation = "had the account, the variables or the files";
    exec::check_users(
        context,
        info,
        private_to.iter().map(|user| (relation, user.as_str())),
    )?;
    for pod in pods {
        let options = sandbox_files::exec_options(page, file);
        exec::admit_for_pod(context, info, pod, ("exec", options)).await?;
    }
    Ok(())
}

/// Requests a page of the source's run. `query` is empty or starts with `&`.
async fn call_agent(
    context: &ApiContext,
    info: &RequestInfo,
    source: &RunSource,
    page: &str,
    query: &str,
) -> Result<http::Response<Incoming>, StatusError> {
    let task = &source.task;
    let Some(agent) = &source.agent else {
        return Err(StatusError::bad_request(format!(
            "this run of task \"{task}\" has no log and no files: it never started, or it is an earlier attempt, whose agent is not recorded"
        )));
    };
    // With the namespace, the agent refuses another tenant's run, whatever a history says.
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    let uid = sandbox_files::percent_encode(&source.uid);
    let attempt = source.attempt;
    let path = format!("/v1/tasks/{uid}/{attempt}/{page}?namespace={namespace}{query}");
    match agent_proxy::call_agent(context, agent, (&path, &HeaderMap::new())).await {
        Err(failure) if failure.code() == 404 => Err(failure.map_messages(|_| {
            format!("the log and the files of task \"{task}\" were on agent \"{agent}\", which has been deleted")
        })),
        response => response,
    }
}

/// A source, with the agent to ask.
#[derive(Debug)]
struct FoundSource {
    source: RunSource,
    /// Whether the task has a later attempt.
    is_earlier_attempt: bool,
}

impl FoundSource {
    fn explain(&self, failure: StatusError) -> StatusError {
        if !self.is_earlier_attempt || failure.code() != 404 {
            return failure;
        }
        let RunSource { task, attempt, .. } = &self.source;
        failure.map_messages(|message| {
            format!(
                "attempt {attempt} was not the last of task \"{task}\", and only the last is certain to keep its log and files: {message}"
            )
        })
    }
}

/// The source that a request names.
#[derive(Debug)]
struct SourceSelector {
    namespace: String,
    history: String,
    uid: String,
    attempt: u32,
    /// The name of a pilot, whose rows may not be recorded yet.
    pilot: Option<String>,
}

impl SourceSelector {
    fn new(path: &ResourcePath, params: &Params) -> Result<Self, StatusError> {
        let Some(uid) = params.other("uid").filter(|uid| !uid.is_empty()) else {
            return Err(StatusError::bad_request(
                "uid: required. It is the uid of one of the history's `spec.runs.sources`",
            ));
        };
        let word = params.other("attempt").unwrap_or("0");
        let attempt = word.parse().map_err(|_digits| {
            StatusError::bad_request(format!("attempt: {word:?} is not an attempt number"))
        })?;
        Ok(Self {
            namespace: path.namespace.clone().unwrap_or_default(),
            history: path.name.clone().unwrap_or_default(),
            uid: uid.to_owned(),
            attempt,
            pilot: params.other("task").map(str::to_owned),
        })
    }

    /// A pilot may have been deleted since the client saw it. The history then has its rows.
    fn find(&self, view: &StoreView) -> Result<FoundSource, StatusError> {
        let sources = match self.live_pilot(view) {
            Some(source) => vec![source],
            None => run_sources::find(view, &self.namespace, &self.history, &self.uid),
        };
        let Some(source) = sources.iter().find(|source| source.attempt == self.attempt) else {
            let Self { uid, attempt, .. } = self;
            let missing = StatusError::not_found(&GroupResource::new(GROUP, PLURAL), &self.history);
            return Err(missing.map_messages(|_| {
                format!(
                    "run history {:?} does not exist, or has no source with the uid {uid:?} and the attempt {attempt}",
                    self.history
                )
            }));
        };
        let mut source = source.clone();
        let is_earlier_attempt = sources.iter().any(|other| other.attempt > source.attempt);
        // An attempt from before an upgrade lacks its agent. Often it is that of the last.
        if source.agent.is_none() {
            source.agent = sources.iter().find_map(|other| other.agent.clone());
        }
        Ok(FoundSource {
            source,
            is_earlier_attempt,
        })
    }

    fn live_pilot(&self, view: &StoreView) -> Option<RunSource> {
        let key = keys::object(GROUP, "tasks", Some(&self.namespace), self.pilot.as_ref()?);
        let task: Task = object::decode_as(&view.get(&key)?.value)?;
        let pilot = task.spec.pilot.as_ref()?;
        // A role may allow only this history.
        let head = RunHistory::job_head_name(&pilot.job, &pilot.job_uid);
        if head != run_sources::head_name(&self.history) {
            return None;
        }
        Some(RunSource::of(&task)).filter(|source| source.uid == self.uid)
    }
}
