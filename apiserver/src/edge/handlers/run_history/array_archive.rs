//! `runhistories/HEAD/archive` without `uid`: one tar archive with the files of each index's last success,
//! or with `failed=true` of its last run if that has not succeeded.
//!
//! The agents' entries follow each other. All agents are asked before the response begins, so that a
//! failure can have a status. An agent's connection closes if nobody reads it for 45 s, so it cannot
//! wait for its turn: a short answer is kept in memory, and a long one is requested again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::BodyExt;
use stoa_manifests::codec;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::wire::{ArrayFilesFrame, ArrayFilesRequest, PilotRuns, UnreadIndexes};
use stoa_manifests::workload::IndexSet;
use stoa_objects::object;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};
use stoa_registry::read::ReadRevision;
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::io::StreamReader;

use crate::array_files::{self, ChosenRuns, RunChoice, UnreadCauses};
use crate::edge::context::ApiContext;
use crate::edge::extract::RequestInfo;
use crate::edge::handlers::{agent_proxy, sandbox_files};
use crate::edge::transport::response;
use crate::run_sources::{self, PLURAL};

/// The agents that are asked at the same time. Each that is unreachable takes seconds.
const AGENT_REQUESTS_MAX: usize = 64;

/// The memory for the short answers of all agents.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// A line may list all indexes of a pilot. Entries come in far smaller parts.
const FRAME_BYTES_MAX: u32 = 4 << 20;

type ArchiveSender = mpsc::Sender<io::Result<Bytes>>;

pub(super) async fn handle(
    context: &Arc<ApiContext>,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let mut keys = info.params.others.iter().map(|(key, _)| key.as_str());
    if let Some(key) = keys.find(|key| matches!(*key, "attempt" | "index" | "run" | "task")) {
        return Err(StatusError::bad_request(format!("{key}: needs `uid`")));
    }
    let file = sandbox_files::requested_path(&info.params);
    let found = chosen_runs(context, &info).await?;
    let private_to = Vec::from_iter(found.private_to);
    let mut pods = Vec::from_iter(found.pods);
    if pods.is_empty() {
        // Pilots are no way around the webhooks for Pods either.
        pods.extend(info.path.name.clone());
    }
    super::admit_files(context, &info, "archive", &file, &private_to, &pods).await?;

    let mut archive = ArrayArchive {
        context: Arc::clone(context),
        parts: Vec::new(),
        unread: found.unread,
    };
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    let parts = found.by_agent.into_iter();
    let parts = parts.map(|(agent, runs)| AgentPart::new(agent, namespace, &file, runs));
    let may_succeed_later = archive.ask_agents(parts.collect()).await;
    if !archive.unread.is_empty() && !info.params.flag("partial") {
        return Err(unread_error(&info, &archive.unread, may_succeed_later));
    }

    let guard = context.reauthorizer.register(info.grant);
    let (sender, mut chunks) = mpsc::channel(1);
    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = Box::pin(archive.send(&sender)) => sent,
            () = guard.revoked() => Err(io::Error::other("the permission was lost")),
            () = sender.closed() => Ok(()),
        };
        if let Err(error) = sent {
            tracing::warn!(%error, "the archive of an array broke off");
            let _closed = sender.send(Err(error)).await;
        }
    });
    let chunks = stream::poll_fn(move |task| chunks.poll_recv(task));
    let mut response = response::text(200, Body::from_stream(chunks));
    let tar = HeaderValue::from_static("application/x-tar");
    response.headers_mut().insert(CONTENT_TYPE, tar);
    Ok(response::confidential(response))
}

async fn chosen_runs(context: &ApiContext, info: &RequestInfo) -> Result<ChosenRuns, StatusError> {
    let wanted = array_files::wanted_indexes(info.params.other("indexes"))?;
    let choice = if info.params.flag("failed") {
        RunChoice::LastIfFailed
    } else {
        RunChoice::LastSuccess
    };
    let namespace = info.path.namespace.clone().unwrap_or_default();
    let name = info.path.name.clone().unwrap_or_default();
    let view = context.engine.view(ReadRevision::Latest).await?;
    let found = spawn_blocking(move || {
        let read = |name: &str| {
            let item = run_sources::get(&view, &namespace, name)?;
            object::decode_as::<RunHistory>(&item.value)
        };
        let missing = || StatusError::not_found(&GroupResource::new(GROUP, PLURAL), &name);
        let head = read(&name).ok_or_else(missing)?;
        if head.spec.progress.is_none() {
            return Err(StatusError::bad_request(format!(
                "uid: required, because run history {name:?} is not the head of an array"
            )));
        }
        Ok(ChosenRuns::find(&head, wanted, choice, read))
    });
    found.await.map_err(StatusError::internal)?
}

fn unread_error(info: &RequestInfo, unread: &UnreadCauses, may_succeed_later: bool) -> StatusError {
    let unread = unread.list();
    let lines = unread.iter().map(|cause| {
        let indexes = IndexSet::parse(Some(&cause.indexes), i32::MAX).abbreviated();
        format!(
            "cannot read the files of index {indexes}: {}",
            cause.message
        )
    });
    let message = Vec::from_iter(lines).join("; ");
    let causes = unread.into_iter().map(|cause| StatusCause {
        reason: "UnreadIndexes",
        message: cause.message,
        field: cause.indexes,
    });
    let error = if may_succeed_later {
        StatusError::unavailable(message)
    } else {
        let name = info.path.name.as_deref().unwrap_or_default();
        let missing = StatusError::not_found(&GroupResource::new(GROUP, PLURAL), name);
        missing.map_messages(|_| message.clone())
    };
    error.with_causes(causes.collect())
}

/// What is still to be sent.
struct ArrayArchive {
    context: Arc<ApiContext>,
    /// Each with its entries, if they are in memory.
    parts: Vec<(AgentPart, Option<Vec<Bytes>>)>,
    unread: UnreadCauses,
}

impl ArrayArchive {
    /// Takes the parts whose agents answer. Returns whether one has failed that may answer later.
    async fn ask_agents(&mut self, parts: Vec<AgentPart>) -> bool {
        let bytes_max = KEPT_BYTES_MAX / parts.len().max(1);
        let mut requests = Vec::new();
        for part in parts {
            let context = Arc::clone(&self.context);
            requests.push(Box::pin(async move {
                let start = part.read_start(&context, bytes_max).await;
                (part, start)
            }));
        }

        let mut may_succeed_later = false;
        let mut answers = stream::iter(requests).buffer_unordered(AGENT_REQUESTS_MAX);
        while let Some((part, start)) = answers.next().await {
            match start {
                Ok(start) => {
                    for cause in start.unread.list() {
                        self.unread.add(&cause.indexes, cause.message);
                    }
                    self.parts.push((part, start.whole));
                }
                Err(failure) => {
                    may_succeed_later |= failure.code() != 404;
                    part.give_up(&failure, &mut self.unread);
                }
            }
        }
        may_succeed_later
    }

    /// Fails if an agent breaks off. That may be within an entry, so no other can follow.
    async fn send(mut self, sender: &ArchiveSender) -> io::Result<()> {
        for (part, whole) in self.parts {
            if let Some(entries) = whole {
                for bytes in entries {
                    send(sender, bytes).await;
                }
                continue;
            }
            match part.open(&self.context).await {
                Ok(mut stream) => {
                    while let Some(bytes) = stream.next_entries(&mut self.unread).await? {
                        send(sender, bytes).await;
                    }
                }
                Err(failure) => part.give_up(&failure, &mut self.unread),
            }
        }
        send(sender, self.unread.archive_end().into()).await;
        Ok(())
    }
}

async fn send(sender: &ArchiveSender, bytes: Bytes) {
    // The task ends when the client has gone.
    let _closed = sender.send(Ok(bytes)).await;
}

/// The runs whose files one agent has.
struct AgentPart {
    agent: String,
    request: ArrayFilesRequest,
}

/// The start of an agent's answer.
struct PartStart {
    /// Its entries, unless the answer is long.
    whole: Option<Vec<Bytes>>,
    unread: UnreadCauses,
}

impl AgentPart {
    fn new(agent: String, namespace: &str, file: &str, runs: Vec<PilotRuns>) -> Self {
        let request = ArrayFilesRequest {
            namespace: namespace.to_owned(),
            // With a final slash, the agent would leave out the directory's name.
            path: format!("/{}", file.trim_matches('/')),
            runs,
        };
        Self { agent, request }
    }

    async fn open(&self, context: &ApiContext) -> Result<AgentFrames, StatusError> {
        let agent = &self.agent;
        let body = serde_json::to_vec(&self.request).map_err(StatusError::internal)?;
        let request = (&Method::POST, ArrayFilesRequest::PATH, &HeaderMap::new());
        let sent = agent_proxy::send_to_agent(context, agent, request, body.into());
        let response = match Box::pin(sent).await {
            Err(failure) if failure.code() == 404 => {
                return Err(failure.map_messages(|_| format!("agent \"{agent}\" has been deleted")));
            }
            response => response?,
        };
        let status = response.status();
        if !status.is_success() {
            let text = agent_proxy::error_text(response.into_body()).await;
            return Err(StatusError::unavailable(format!(
                "agent \"{agent}\" rejected the request ({status}): {text}"
            )));
        }
        let body = response.into_body().map_err(io::Error::other);
        Ok(AgentFrames {
            agent: agent.clone(),
            reader: StreamReader::new(body.into_data_stream().boxed()),
            timeout: context.limits.request_timeout,
        })
    }

    async fn read_start(
        &self,
        context: &ApiContext,
        bytes_max: usize,
    ) -> Result<PartStart, StatusError> {
        let mut stream = self.open(context).await?;
        let mut unread = UnreadCauses::default();
        let mut entries = Vec::new();
        let mut length = 0;
        let whole = loop {
            let next = stream.next_entries(&mut unread).await;
            let next = next.map_err(|error| StatusError::unavailable(error.to_string()))?;
            let Some(bytes) = next else {
                break Some(entries);
            };
            length += bytes.len();
            if length > bytes_max {
                break None;
            }
            entries.push(bytes);
        };
        Ok(PartStart { whole, unread })
    }

    fn give_up(&self, failure: &StatusError, unread: &mut UnreadCauses) {
        for runs in &self.request.runs {
            unread.add(&runs.indexes, failure.message().to_owned());
        }
    }
}

/// An agent's answer.
struct AgentFrames {
    agent: String,
    reader: StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>,
    /// A stopped agent process keeps its connections.
    timeout: Duration,
}

impl AgentFrames {
    /// Returns the next bytes of entries, or `None` at the end.
    async fn next_entries(&mut self, unread: &mut UnreadCauses) -> io::Result<Option<Bytes>> {
        let next = timeout(self.timeout, self.read_entries(unread)).await;
        next.unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| {
                let agent = &self.agent;
                io::Error::other(format!(
                    "the response of agent \"{agent}\" broke off: {error}"
                ))
            })
    }

    async fn read_entries(&mut self, unread: &mut UnreadCauses) -> io::Result<Option<Bytes>> {
        loop {
            let mut line = Vec::new();
            let mut limited = (&mut self.reader).take(FRAME_BYTES_MAX.into());
            limited.read_until(b'\n', &mut line).await?;
            match codec::from_slice(&line).map_err(io::Error::other)? {
                ArrayFilesFrame::Entries(length) if length > FRAME_BYTES_MAX => {
                    return Err(io::Error::other("a frame is too long"));
                }
                ArrayFilesFrame::Entries(length) => {
                    let mut bytes = vec![0; length as usize];
                    self.reader.read_exact(&mut bytes).await?;
                    return Ok(Some(bytes.into()));
                }
                ArrayFilesFrame::Unread(UnreadIndexes { indexes, message }) => {
                    unread.add(&indexes, message);
                }
                ArrayFilesFrame::End => return Ok(None),
            }
        }
    }
}
