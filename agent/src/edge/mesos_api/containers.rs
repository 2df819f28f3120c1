//! The calls behind `mesos task exec` and `mesos task attach`. A nested container is a command that
//! the agent's exec runs in its parent's container, and lives as long as its session.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use rustix::process::Signal;
use serde_json::json;
use stoa_client::channel::STDERR;
use stoa_manifests::wire::MesosTaskPermission::{self, Attach, Exec};
use stoa_mesos_listener::{
    MesosRequest, MesosResponse, RecordSender, RecordStreamLimits, RequestBodyStream,
    record_stream, text,
};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat, RecordIoDecoder};
use stoa_runtime::RunId;
use stoa_runtime::edge::process::follow;
use stoa_runtime::exit::ToleratedInterruptions;
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::calls::{
    self, CallContainerId, ContainerCall, InputMessage, InputRecord, SessionLaunch,
};
use super::{AgentView, ApiResult, CALL_BYTES_MAX, MesosAgentApi, RECORD_IO};
use crate::edge::executor::endpoints;
use crate::edge::streaming::direct::{ContainerInput, ContainerOutput};

/// How many nested containers the agent remembers. The oldest one that has exited is forgotten first.
const NESTED_MAX: usize = 1_024;

/// The nested containers, oldest first.
#[derive(Debug, Default)]
pub(super) struct NestedContainers(Mutex<VecDeque<Arc<NestedContainer>>>);

#[derive(Debug)]
struct NestedContainer {
    id: CallContainerId,
    namespace: String,
    /// Dropped when the command exits, which frees its descriptors.
    input: tokio::sync::Mutex<Option<ContainerInput>>,
    signals: mpsc::Sender<Signal>,
    exit_code: watch::Sender<Option<i32>>,
}

/// The container that a call names.
#[derive(Debug)]
enum FoundContainer {
    Nested(Arc<NestedContainer>),
    /// The run of a task or executor, and its namespace.
    Run(RunId, String),
}

impl NestedContainers {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<NestedContainer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FoundContainer {
    /// Returns the permission that a client needs for the container's streams, and its namespace.
    fn permission(&self) -> (MesosTaskPermission, &str) {
        match self {
            Self::Nested(nested) => (Exec, &nested.namespace),
            Self::Run(_, namespace) => (Attach, namespace),
        }
    }
}

fn bad_request(reason: impl Into<String>) -> MesosResponse {
    text(StatusCode::BAD_REQUEST, reason)
}

fn rejection((status, reason): (StatusCode, String)) -> MesosResponse {
    text(status, reason)
}

fn not_found(id: &CallContainerId) -> MesosResponse {
    let reason = format!("Container {} cannot be found", id.value);
    text(StatusCode::NOT_FOUND, reason)
}

impl AgentView {
    /// Finds the run of a visible task or executor. A task in an executor has the executor's run.
    fn find_run(&self, id: &CallContainerId) -> ApiResult<(RunId, String)> {
        let task = self
            .objects
            .iter()
            .find(|one| one.container_id() == id.value);
        let process = task.and_then(|task| match task.executor_key() {
            Some(key) => self.objects.iter().find(|one| one.key() == key),
            None => Some(task),
        });
        let process = process.ok_or_else(|| not_found(id))?;
        Ok((process.run.clone(), process.namespace().to_owned()))
    }

    fn require(&self, (permission, namespace): (MesosTaskPermission, &str)) -> ApiResult<()> {
        let grant = &self.client.grant;
        if grant.allows(permission, namespace) {
            return Ok(());
        }
        let user = &grant.user;
        let what = format!("{permission:?}").to_lowercase();
        let reason = format!(
            "User {user:?} cannot create tasks/{what} in the namespace {namespace:?}: an \
             administrator must bind a role that grants this permission"
        );
        Err(text(StatusCode::FORBIDDEN, reason))
    }
}

impl MesosAgentApi {
    /// Finds a container, and checks that the client may use its streams.
    fn find(&self, view: &AgentView, id: &CallContainerId) -> ApiResult<FoundContainer> {
        let is_visible = |one: &NestedContainer| {
            let grant = &view.client.grant;
            one.id == *id && grant.allows(MesosTaskPermission::List, &one.namespace)
        };
        let nested = self
            .nested
            .lock()
            .iter()
            .find(|one| is_visible(one))
            .cloned();
        let found = match nested {
            Some(nested) => FoundContainer::Nested(nested),
            None => view
                .find_run(id)
                .map(|(run, namespace)| FoundContainer::Run(run, namespace))?,
        };
        view.require(found.permission()).map(|()| found)
    }

    fn find_nested(
        &self,
        view: &AgentView,
        id: &CallContainerId,
    ) -> ApiResult<Arc<NestedContainer>> {
        match self.find(view, id)? {
            FoundContainer::Nested(nested) => Ok(nested),
            FoundContainer::Run(..) => Err(bad_request(
                "this is the container of a task: kill the task through its framework",
            )),
        }
    }

    pub(super) async fn container_call(
        &self,
        view: AgentView,
        request: &MesosRequest,
        call: ContainerCall,
    ) -> ApiResult {
        match call {
            ContainerCall::LaunchSession(launch) => return self.launch(view, request, &launch),
            ContainerCall::AttachOutput(id) => return self.attach_output(view, request, &id).await,
            ContainerCall::Wait(id, kind) => {
                let format = endpoints::response_format(request)?;
                let code = self.wait(&self.find(&view, &id)?).await;
                // The status has the form of waitpid(2).
                let exit = code.map_or_else(|| json!({}), |code| json!({"exit_status": code << 8}));
                let response = json!({"type": kind, kind.to_ascii_lowercase(): exit});
                return Ok(endpoints::call_response(&response, format));
            }
            ContainerCall::Kill(id, signal) => {
                let signal = signal.map_or(Some(Signal::KILL), Signal::from_named_raw);
                let signal = signal.ok_or_else(|| bad_request("signal: no such signal"))?;
                let _has_exited = self.find_nested(&view, &id)?.signals.send(signal).await;
            }
            ContainerCall::Remove(id) => {
                let nested = self.find_nested(&view, &id)?;
                if nested.exit_code.borrow().is_none() {
                    let reason = "the container is still running: kill it first";
                    return Err(text(StatusCode::CONFLICT, reason));
                }
                self.nested.lock().retain(|one| !Arc::ptr_eq(one, &nested));
            }
        }
        Ok(text(StatusCode::OK, ""))
    }

    fn launch(&self, view: AgentView, request: &MesosRequest, launch: &SessionLaunch) -> ApiResult {
        let id = &launch.container_id;
        let parent = id.parent.as_deref();
        let parent = parent.ok_or_else(|| bad_request("container_id.parent must be set"))?;
        let (run, namespace) = view.find_run(parent)?;
        view.require((Exec, &namespace))?;
        let (output_sender, response) = output_stream(request)?;
        let mut all = self.nested.lock();
        if all.iter().any(|one| one.id == *id) {
            return Err(bad_request("container_id: this container already exists"));
        }
        let command = launch.command();
        let tty = launch.tty();
        let started = self.streaming.exec(&run, &command, tty.is_some());
        let (process, input, output) = started.map_err(rejection)?;
        if let Some(size) = tty.and_then(|tty| tty.window_size) {
            input.resize((size.columns, size.rows));
        }
        info!(%run, user = view.client.grant.user, "a Mesos client runs a command in the task");
        let (signals, signal_receiver) = mpsc::channel(1);
        let nested = Arc::new(NestedContainer {
            id: id.clone(),
            namespace,
            input: Some(input).into(),
            signals,
            exit_code: watch::Sender::default(),
        });
        if all.len() >= NESTED_MAX
            && let Some(oldest) = all
                .iter()
                .position(|container| container.exit_code.borrow().is_some())
        {
            all.remove(oldest);
        }
        all.push_back(Arc::clone(&nested));
        let client = view.client;
        tokio::spawn(async move {
            let sender = output_sender.0.clone();
            let abandoned = async {
                tokio::select! {
                    () = sender.closed() => {}
                    () = client.access_ended(Exec, &nested.namespace) => sender.close(),
                }
            };
            let exited = async {
                let code = process.wait(signal_receiver, abandoned).await;
                nested.exit_code.send_replace(Some(code));
            };
            tokio::join!(exited, send_output(output, output_sender));
            sender.close();
            *nested.input.lock().await = None;
        });
        Ok(response)
    }

    async fn attach_output(
        &self,
        view: AgentView,
        request: &MesosRequest,
        id: &CallContainerId,
    ) -> ApiResult {
        let FoundContainer::Run(run, namespace) = self.find(&view, id)? else {
            let reason = "the output of this container goes to the call that launched it";
            return Err(text(StatusCode::CONFLICT, reason));
        };
        let (sender, response) = output_stream(request)?;
        let (_, output) = self
            .streaming
            .attach(&run, false)
            .await
            .map_err(rejection)?;
        tokio::spawn(async move {
            let reader = sender.0.clone();
            tokio::select! {
                () = send_output(output, sender) => {}
                () = reader.closed() => {}
                () = view.client.access_ended(Attach, &namespace) => {}
            }
        });
        Ok(response)
    }

    /// Waits for a container to exit, and returns its exit code if that is known.
    async fn wait(&self, container: &FoundContainer) -> Option<i32> {
        match container {
            FoundContainer::Nested(nested) => {
                let mut code = nested.exit_code.subscribe();
                code.wait_for(Option::is_some)
                    .await
                    .ok()
                    .and_then(|code| *code)
            }
            FoundContainer::Run(run, _) => {
                let dir = self.data_dir.run(run);
                let claim = dir.read_claim().ok()??;
                follow::wait_until_unsupervised(&dir, &claim).await.ok()?;
                dir.exit()
                    .ok()??
                    .terminal_status(None, ToleratedInterruptions::default())
                    .exit_code
            }
        }
    }

    /// Handles ATTACH_CONTAINER_INPUT. Responds when the client ends its stream.
    pub(super) async fn attach_input(
        &self,
        view: &AgentView,
        request: &MesosRequest,
        body: RequestBodyStream,
    ) -> ApiResult {
        let mut records = input_records(request, body)?;
        let first = records.try_next().await.map_err(bad_request)?;
        let id = first.and_then(|record| record.container_id);
        let id = id.ok_or_else(|| bad_request("the first record must have a container_id"))?;
        let found = self.find(view, &id)?;
        let own;
        let input = match &found {
            FoundContainer::Nested(nested) => &nested.input,
            FoundContainer::Run(run, _) => {
                let (input, _) = self.streaming.attach(run, true).await.map_err(rejection)?;
                own = tokio::sync::Mutex::new(Some(input));
                &own
            }
        };
        let forward = async {
            while let Some(record) = records.try_next().await? {
                let message = record
                    .process_io
                    .ok_or("only the first record may lack process_io")?;
                // Input after the exit is discarded. An error would make clients drop the output.
                if let Some(input) = input.lock().await.as_mut() {
                    apply_input(input, message).await?;
                }
            }
            Ok::<(), String>(())
        };
        let (permission, namespace) = found.permission();
        tokio::select! {
            forwarded = forward => forwarded.map(|()| text(StatusCode::OK, "")).map_err(bad_request),
            () = view.client.access_ended(permission, namespace) => {
                Err(text(StatusCode::FORBIDDEN, "the client has lost its access"))
            }
        }
    }
}

async fn apply_input(input: &mut ContainerInput, message: InputMessage) -> Result<(), String> {
    let terminal = message.control.and_then(|control| control.tty_info);
    if let Some(size) = terminal.and_then(|terminal| terminal.window_size) {
        input.resize((size.columns, size.rows));
    }
    if let Some(data) = message.data {
        let bytes = STANDARD.decode(data.data);
        input
            .write(&bytes.map_err(|error| error.to_string())?)
            .await;
    }
    Ok(())
}

/// Decodes the records of a streamed call.
fn input_records(
    request: &MesosRequest,
    body: RequestBodyStream,
) -> ApiResult<stream::BoxStream<'static, Result<InputRecord, String>>> {
    let format = request.header("message-content-type");
    let format = format
        .and_then(MesosWireFormat::from_content_type)
        .ok_or_else(|| {
            let reason =
                "Expecting 'Message-Content-Type' of application/json or application/x-protobuf";
            text(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason)
        })?;
    let mut decoder = RecordIoDecoder::new(CALL_BYTES_MAX);
    let records = body.map(move |chunk| {
        let chunk = chunk.map_err(|error| error.to_string())?;
        let records = decoder.push(&chunk).map_err(|error| error.to_string())?;
        Ok::<_, String>(stream::iter(records).map(move |record| {
            let call = wire::decode(MesosMessageType::AgentCall, format, &record);
            calls::parse_field(
                "attach_container_input",
                &call.map_err(|error| error.to_string())?,
            )
        }))
    });
    Ok(records.try_flatten().boxed())
}

/// Creates the response that streams a container's output, and its sender.
fn output_stream(
    request: &MesosRequest,
) -> ApiResult<((RecordSender, MesosWireFormat), MesosResponse)> {
    // Older clients name the format of the records in `Accept`.
    // mesos-go sends that header twice.
    let mut accepted = request.headers.get_all("accept").into_iter();
    let is_record_io = accepted.any(|one| one.to_str().is_ok_and(|all| all.contains(RECORD_IO)));
    let accept = request.header(if is_record_io {
        "message-accept"
    } else {
        "accept"
    });
    let format = MesosWireFormat::from_accept(accept).ok_or_else(|| {
        let reason =
            "Expecting 'Message-Accept' to allow application/json or application/x-protobuf";
        text(StatusCode::NOT_ACCEPTABLE, reason)
    })?;
    let (sender, body) = record_stream(RecordStreamLimits::default());
    let mut response = MesosResponse::new(body);
    let headers = response.headers_mut();
    let media = HeaderValue::from_static(format.media_type());
    if is_record_io {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(RECORD_IO));
        headers.insert("message-content-type", media);
    } else {
        headers.insert(CONTENT_TYPE, media);
    }
    Ok(((sender, format), response))
}

/// Sends the output at the rate at which the client reads it.
async fn send_output(
    mut output: ContainerOutput,
    (sender, format): (RecordSender, MesosWireFormat),
) {
    while let Some((channel, bytes)) = output.next().await {
        let kind = if channel == STDERR {
            "STDERR"
        } else {
            "STDOUT"
        };
        let message =
            json!({"type": "DATA", "data": {"type": kind, "data": STANDARD.encode(bytes)}});
        let message = wire::encode(MesosMessageType::ProcessIo, format, &message);
        if sender.send(wire::record(&message).into()).is_err() {
            return;
        }
        sender.drained().await;
    }
}
