//! The HTTP API of a Mesos agent, in plain HTTP on the agent's port, which is the address in offers.
//!
//! It is served only while a server serves the Mesos API. The servers authenticate every request
//! (`access.rs`), and the client sees only the Mesos tasks that its permissions cover. `pages.rs`
//! and `statistics.rs` render them, and `containers.rs` implements exec and attach.

mod access;
mod calls;
mod containers;
mod pages;
mod statistics;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use serde_json::Value;
use stoa_manifests::wire::MesosTaskPermission;
use stoa_mesos_listener::{MesosRequest, MesosResponse, Options, RequestBodyStream, Service, text};
use stoa_mesos_types::wire::MesosMessageType;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::access::{AccessReviewer, AgentApiClient};
use self::containers::NestedContainers;
use super::executor::api::decode_body;
use super::executor::objects::ExecutorObjects;
use super::executor::scope::SandboxScope;
use super::executor::{endpoints, files};
use super::streaming::StreamingState;
use crate::executor::view::virtual_paths;
use crate::executor::{LocalAgentInfo, MesosTaskVersion};

/// Maximum number of connections. Clients need no credentials to open one, and the agent needs its
/// file descriptors for tasks.
const CONNECTIONS_MAX: usize = 256;

/// Maximum size of a call, and of one record of a streamed call.
const CALL_BYTES_MAX: usize = 1 << 20;

/// The media type of a stream of messages.
const RECORD_IO: &str = "application/recordio";

/// A response, or the response that rejects the request.
type ApiResult<T = MesosResponse> = Result<T, MesosResponse>;

/// The agent's Mesos API.
#[derive(Debug)]
pub(crate) struct MesosAgentApi {
    data_dir: Arc<AgentDataDir>,
    objects: ExecutorObjects,
    /// The advertised `host:port`.
    address: String,
    reviewer: Arc<AccessReviewer>,
    streaming: StreamingState,
    nested: NestedContainers,
    /// Allows one measurement at a time, so that clients cannot occupy all blocking threads.
    measuring: tokio::sync::Mutex<()>,
}

/// An authenticated client and the part of the agent that it may see.
#[derive(Debug)]
struct AgentView {
    client: AgentApiClient,
    agent: LocalAgentInfo,
    objects: Vec<MesosTaskVersion>,
}

impl MesosAgentApi {
    pub(crate) fn new(
        (data_dir, supervisor): (Arc<AgentDataDir>, &[String]),
        objects: ExecutorObjects,
        client: kube::Client,
        (name, address): (&str, &str),
    ) -> Self {
        Self {
            streaming: StreamingState::new(Arc::clone(&data_dir), supervisor),
            data_dir,
            objects,
            address: address.to_owned(),
            reviewer: Arc::new(AccessReviewer::new(client, name)),
            nested: NestedContainers::default(),
            measuring: tokio::sync::Mutex::default(),
        }
    }

    /// Serves the agent's port: `router` over TLS, and this API without. While the cluster does not
    /// serve the Mesos API, connections without TLS are closed unread.
    pub(crate) async fn serve_beside(
        self,
        listener: TcpListener,
        tls: watch::Receiver<Arc<rustls::ServerConfig>>,
        router: super::http::AgentRouters,
    ) {
        let (divert, mut plain) = mpsc::channel(CONNECTIONS_MAX);
        let reviewer = Arc::clone(&self.reviewer);
        let (admit, admitted) = mpsc::channel(1);
        let gate = async move {
            while let Some(connection) = plain.recv().await {
                if reviewer.is_enabled().await {
                    let _stopping = admit.send(connection).await;
                }
            }
        };
        let options = Options {
            body_max: CALL_BYTES_MAX,
            bodies_max: 16 * CALL_BYTES_MAX,
            connections_max: CONNECTIONS_MAX,
            connections_per_address_max: CONNECTIONS_MAX / 2,
            ..Options::default()
        };
        let stop = CancellationToken::new();
        let _stop_guard = stop.clone().drop_guard();
        let served = stoa_mesos_listener::serve_accepted(admitted, options, Arc::new(self), stop);
        tokio::join!(
            super::http::serve(listener, tls, router, divert),
            gate,
            served
        );
    }

    async fn view(&self, request: &MesosRequest) -> ApiResult<AgentView> {
        let (mut agent, mut objects) = self.objects.snapshot();
        let namespaces = objects.iter().map(MesosTaskVersion::namespace);
        let client = self.reviewer.authenticate(request, namespaces).await?;
        objects.retain(|task| {
            client
                .grant
                .allows(MesosTaskPermission::List, task.namespace())
        });
        agent.port = stoa_mesos_types::offer::split_address(&self.address, "").1;
        if !client.grant.sees_agent {
            (agent.resources, agent.attributes) = Default::default();
        }
        Ok(AgentView {
            client,
            agent,
            objects,
        })
    }

    async fn route(&self, request: &MesosRequest) -> ApiResult {
        let view = self.view(request).await?;
        let path = endpoint(request);
        if path == "/api/v1" {
            let call = decode_body(request, MesosMessageType::AgentCall)?;
            return self.call(view, request, &call).await;
        }
        if request.method != Method::GET {
            let reason = "this endpoint only supports GET";
            return Err(text(StatusCode::METHOD_NOT_ALLOWED, reason));
        }
        match path.strip_prefix("/files/") {
            Some(page) => {
                let file = files::query_value(request.query.as_deref(), "path");
                let scope = self.sandboxes(&view, file.as_deref());
                Ok(files::handle(scope.await?, page, request.query.as_deref()).await)
            }
            None => self.page(&view, &path).await,
        }
    }

    /// Handles a call of the v1 API.
    async fn call(&self, view: AgentView, request: &MesosRequest, call: &Value) -> ApiResult {
        let kind = endpoints::call_type(call)?;
        if let Some(call) = calls::container_call(kind, call)? {
            return self.container_call(view, request, call).await;
        }
        let format = endpoints::response_format(request)?;
        let path = |field: &str| call.get(field)?.get("path")?.as_str();
        let response = match kind {
            "LIST_FILES" => {
                files::list(self.sandboxes(&view, path("list_files")).await?, call).await?
            }
            "READ_FILE" => {
                files::read(self.sandboxes(&view, path("read_file")).await?, call).await?
            }
            kind => self.read_call(&view, kind).await?,
        };
        Ok(endpoints::call_response(&response, format))
    }

    /// Returns the sandboxes that the client may read. That of a deleted Task is included only if it
    /// contains `path`.
    async fn sandboxes(&self, view: &AgentView, path: Option<&str>) -> ApiResult<SandboxScope> {
        let may_read = |namespace: &str| {
            view.client
                .grant
                .allows(MesosTaskPermission::Files, namespace)
        };
        let objects = view
            .objects
            .iter()
            .filter(|task| may_read(task.namespace()));
        let objects: Vec<MesosTaskVersion> = objects.cloned().collect();
        let paths = virtual_paths(&view.agent, &objects).into_iter();
        let mut readable: BTreeMap<_, _> = paths
            .map(|(shown, run)| (shown, self.data_dir.sandbox(&run)))
            .collect();
        // A sandbox outlives its Task, so the run's own record decides.
        if let Some((run, namespace)) = path.and_then(|path| self.mesos_run_at(Path::new(path)))
            && view
                .client
                .may(MesosTaskPermission::Files, &namespace)
                .await?
        {
            readable.insert(self.data_dir.sandbox(&run), self.data_dir.sandbox(&run));
        }
        Ok(SandboxScope::Listed(readable))
    }

    /// Returns the run of a Mesos framework whose sandbox contains `path`, and its namespace.
    fn mesos_run_at(&self, path: &Path) -> Option<(RunId, String)> {
        let inner = path.strip_prefix(self.data_dir.sandboxes()).ok()?;
        let run: RunId = inner.iter().next()?.to_str()?.parse().ok()?;
        let spec = self.data_dir.run(&run).spec().ok()??;
        let is_mesos = spec.env.contains_key("MESOS_FRAMEWORK_ID");
        is_mesos.then_some((run, spec.namespace))
    }
}

/// Returns the request's path without the optional process id, `.json` and trailing slash.
fn endpoint(request: &MesosRequest) -> String {
    let path = request.path.replace("%28", "(").replace("%29", ")");
    let path = path.trim_end_matches('/').trim_end_matches(".json");
    path.strip_prefix("/slave(1)").unwrap_or(path).to_owned()
}

impl Service for MesosAgentApi {
    fn handle(self: Arc<Self>, request: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        Box::pin(async move { self.route(&request).await.unwrap_or_else(|refused| refused) })
    }

    fn streams_body(&self, headers: &HeaderMap) -> bool {
        let media = headers.get(http::header::CONTENT_TYPE);
        media.is_some_and(|media| media.as_bytes().starts_with(RECORD_IO.as_bytes()))
    }

    fn handle_stream(
        self: Arc<Self>,
        request: MesosRequest,
        body: RequestBodyStream,
    ) -> BoxFuture<'static, MesosResponse> {
        Box::pin(async move {
            let handled = async {
                let view = self.view(&request).await?;
                if request.method != Method::POST || endpoint(&request) != "/api/v1" {
                    let reason = "only POST /api/v1 accepts a stream";
                    return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
                }
                self.attach_input(&view, &request, body).await
            };
            handled.await.unwrap_or_else(|refused| refused)
        })
    }
}
