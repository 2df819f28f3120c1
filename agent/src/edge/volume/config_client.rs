//! Fetches ConfigMaps, Secrets and ServiceAccount tokens from the servers. Runs that start at the
//! same time share one request for their ConfigMaps and Secrets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_client::error_chain;
use stoa_manifests::wire::{
    ConfigData, ConfigRequest, ConfigResponse, ConfigTask, TaskConfigResult,
};
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::edge::kernel::clock;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::timeout;

use crate::volume::{DownwardIdentity, IssuedTokens, VolumeConfigError, due_tokens};

/// Maximum tasks per request. The servers accept twice as many.
pub(super) const TASKS_MAX: usize = 256;

/// Timeout of a request for ConfigMaps and Secrets. Other runs have to wait while the request is in
/// flight.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A task's labels, annotations, ConfigMaps and Secrets, as returned by the servers.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskConfigSnapshot {
    /// The version of this configuration, to be sent with the next poll for changes.
    pub(super) version: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    /// The ConfigMaps and Secrets, shared by all tasks in one response.
    pub(super) objects: Arc<BTreeMap<String, ConfigData>>,
}

/// A run that is waiting for its configuration.
struct PendingConfigRequest {
    task_ref: DownwardIdentity,
    reply: oneshot::Sender<Result<TaskConfigSnapshot, VolumeConfigError>>,
}

/// The API client, which is set once the agent has joined the cluster.
pub(crate) type LazyClient = Arc<OnceLock<kube::Client>>;

/// Batches configuration requests and sends them one at a time.
pub(super) struct ConfigClient {
    client: LazyClient,
    waiting: Mutex<Vec<PendingConfigRequest>>,
    /// Held by the run that sends the request on behalf of all waiting runs.
    send_lock: tokio::sync::Mutex<()>,
}

impl ConfigClient {
    pub(super) fn is_connected(&self) -> bool {
        self.client.get().is_some()
    }

    pub(super) fn new(client: LazyClient) -> Self {
        Self {
            client,
            waiting: Mutex::default(),
            send_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Fetches a task's current configuration.
    pub(super) async fn fetch(
        &self,
        task_ref: &DownwardIdentity,
    ) -> Result<TaskConfigSnapshot, VolumeConfigError> {
        let (reply, mut receiver) = oneshot::channel();
        let task_ref = task_ref.clone();
        self.waiting()
            .push(PendingConfigRequest { task_ref, reply });
        let _guard = self.send_lock.lock().await;
        loop {
            match receiver.try_recv() {
                Ok(receiver) => return receiver,
                Err(TryRecvError::Empty) => self.send_batch().await,
                // Another run was sending the batch that contained this request, and that run was
                // cancelled.
                Err(TryRecvError::Closed) => {
                    return Err(unavailable("the request was interrupted"));
                }
            }
        }
    }

    /// Sends one request for the configuration of up to `TASKS_MAX` waiting runs.
    async fn send_batch(&self) {
        let batch: Vec<PendingConfigRequest> = {
            let mut waiting = self.waiting();
            waiting.retain(|one| !one.reply.is_closed());
            let count = waiting.len().min(TASKS_MAX);
            waiting.drain(..count).collect()
        };
        let tasks = batch
            .iter()
            .map(|one| request_entry(&one.task_ref, ""))
            .collect();
        let agent = batch.first().map(|one| one.task_ref.agent.clone());
        let response = self.send(&agent.unwrap_or_default(), tasks).await;
        let (mut result, objects) = match response {
            Ok(response) => (response.tasks.into_iter(), Arc::new(response.objects)),
            Err(error) => {
                for one in batch {
                    _ = one.reply.send(Err(unavailable(&error)));
                }
                return;
            }
        };
        for one in batch {
            match result.next() {
                Some(TaskConfigResult::Later) => self.waiting().push(one),
                Some(result) => _ = one.reply.send(task_config(result, &objects)),
                None => {
                    _ = one
                        .reply
                        .send(Err(unavailable("the response is incomplete")))
                }
            }
        }
    }

    /// Sends one request.
    ///
    /// # Errors
    /// Returns a message if the request fails or times out.
    pub(super) async fn send(
        &self,
        agent: &str,
        tasks: Vec<ConfigTask>,
    ) -> Result<ConfigResponse, String> {
        let path = format!("/apis/stoa.dev/v1/agents/{agent}/config");
        post(&self.client, &path, &ConfigRequest { tasks }).await
    }

    /// Requests those tokens of a Pod that are missing from `tokens` or must be renewed, and adds
    /// them.
    ///
    /// # Errors
    /// The servers did not issue one of the tokens.
    pub(super) async fn ensure_tokens(
        &self,
        identity: &DownwardIdentity,
        run: &RunContainers,
        tokens: &mut IssuedTokens,
    ) -> Result<(), VolumeConfigError> {
        let namespace = &identity.namespace;
        let account = &identity.service_account;
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let missing = |reason: &str| {
            let text = format!("a token of the ServiceAccount \"{account}\" ({reason})");
            VolumeConfigError::Missing(text)
        };
        let now_s = clock::now_us() / 1_000_000;
        for wanted in due_tokens(run, tokens, now_s) {
            let response = post(&self.client, &path, &wanted.request(identity)).await;
            let issued = wanted.issued(response.map_err(|error| missing(&error))?, now_s);
            let issued = issued.ok_or_else(|| missing("the response was empty"))?;
            tokens.insert(wanted, issued);
        }
        Ok(())
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<PendingConfigRequest>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Builds a task's entry in a configuration request. `seen` is the version of the task's
/// configuration that the agent already has.
pub(super) fn request_entry(task_ref: &DownwardIdentity, seen: &str) -> ConfigTask {
    ConfigTask {
        namespace: task_ref.namespace.clone(),
        name: task_ref.name.clone(),
        uid: task_ref.uid.clone(),
        seen: seen.to_owned(),
    }
}

/// Extracts one task's configuration from a response.
pub(super) fn task_config(
    result: TaskConfigResult,
    objects: &Arc<BTreeMap<String, ConfigData>>,
) -> Result<TaskConfigSnapshot, VolumeConfigError> {
    match result {
        TaskConfigResult::Changed {
            version,
            labels,
            annotations,
        } => Ok(TaskConfigSnapshot {
            version,
            labels,
            annotations,
            objects: Arc::clone(objects),
        }),
        TaskConfigResult::TooMuch => Err(VolumeConfigError::Invalid(
            "the task references more than 32 MiB of ConfigMaps and Secrets".to_owned(),
        )),
        TaskConfigResult::NotYours => Err(unavailable(
            "the servers do not know this task on this agent",
        )),
        TaskConfigResult::Unchanged | TaskConfigResult::Later => {
            Err(unavailable("the response was empty"))
        }
    }
}

/// Sends a request to the servers, and returns a message if it fails or times out.
pub(super) async fn post<T: DeserializeOwned>(
    client: &LazyClient,
    path: &str,
    body: &(impl Serialize + Sync),
) -> Result<T, String> {
    let body = serde_json::to_vec(body);
    let request = Request::post(path)
        .header(CONTENT_TYPE, "application/json")
        .body(body.map_err(|error| error.to_string())?)
        .map_err(|error| error.to_string())?;
    let client = client.get().ok_or("this agent has not joined yet")?;
    let response = timeout(REQUEST_TIMEOUT, client.request(request)).await;
    let response = response.map_err(|_late| "no server responded".to_owned())?;
    response.map_err(|error| error_chain(&error))
}

fn unavailable(reason: &str) -> VolumeConfigError {
    VolumeConfigError::Missing(format!(
        "its ConfigMaps and Secrets from the servers ({reason})"
    ))
}
