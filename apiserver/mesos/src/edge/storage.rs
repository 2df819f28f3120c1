//! Serves the State and Log of `libmesos.so`, with the caller's permissions. All reads are
//! linearizable, and a write gets its response after it is committed.

use std::collections::BTreeSet;
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode, header};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{ListParams, ObjectMeta};
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_client::Api;
use stoa_client::transaction::{self, UnresolvedTransaction};
use stoa_client::{ApiRequestError, Backoff, TransactionOutcome};
use stoa_manifests::bundle::{Transaction, TransactionOperation};
use stoa_manifests::codec;
use stoa_mesos_listener::{MesosBody, MesosRequest, MesosResponse, text};

use crate::auth::MesosCaller;
use crate::operator::check_cross_site;
use crate::storage::layout::{StorageLayout, StoredValue, StoredValueHeader};
use crate::storage::log::{
    HEAD_KEY, LogAction, LogCall, LogElection, LogReadPage, LogWrite, StoredLogHead,
};
use crate::storage::state::{self, FetchedVariable, StateCall};
use crate::storage::{StorageOutcome, StoragePlan, StorageRefusal, StorageRequest};

const STATE_PATH: &str = "/stoa/state";
const LOG_PATH: &str = "/stoa/log";

/// The paths that this module serves.
pub(super) const PATHS: [&str; 2] = [STATE_PATH, LOG_PATH];

/// How often a read or write is tried while concurrent writes interfere with it.
const ATTEMPTS_MAX: u32 = 8;

/// How long to resend a transaction of unknown outcome. The library then tries another server.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Deletions per transaction after a truncation. Small batches do not delay other writes.
const CLEANUP_BATCH: usize = 200;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
enum StorageCallError {
    #[error("the body is not a call of libmesos.so")]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Refused(#[from] StorageRefusal),
    #[error(transparent)]
    Api(#[from] ApiRequestError),
    #[error("the outcome of the write is unknown")]
    Unknown(#[source] ApiRequestError),
}

type StorageResult<T> = Result<T, StorageCallError>;

/// One State or Log, as one caller sees it.
#[derive(Clone)]
struct CallerStorage {
    client: Client,
    objects: Api<ConfigMap>,
    layout: StorageLayout,
}

/// Handles a request to one of [`PATHS`].
pub(super) async fn handle(caller: &MesosCaller, request: &MesosRequest) -> MesosResponse {
    if request.method != Method::POST {
        return text(StatusCode::METHOD_NOT_ALLOWED, "Expecting a POST");
    }
    if let Some(error) = check_cross_site(caller.principal.as_deref(), request) {
        return error.into();
    }
    let response = match request.path.as_str() {
        STATE_PATH => state_call(caller, &request.body).await,
        _ => log_call(caller, &request.body).await,
    };
    response.unwrap_or_else(|error| error.response())
}

async fn state_call(caller: &MesosCaller, body: &[u8]) -> StorageResult<MesosResponse> {
    let (storage, call) = CallerStorage::open(caller, "state", body)?;
    let layout = &storage.layout;
    match call {
        StateCall::Fetch { name } => {
            let variable = storage.value(&name).await?.map(|found| FetchedVariable {
                version: found.header.tag,
                value: ByteString(found.data),
            });
            respond(&variable)
        }
        StateCall::Store(swap) => {
            let attempt = || async {
                let current = storage.header(&swap.name).await?;
                let plan = state::plan_store(layout, &swap, current.as_ref())?;
                storage.execute(plan).await
            };
            respond(&retry_conflicts(attempt).await?)
        }
        StateCall::Expunge { name, expected } => {
            let attempt = || async {
                let current = storage.header(&name).await?;
                let plan = state::plan_expunge(layout, &expected, current.as_ref());
                storage.execute(plan).await
            };
            respond(&retry_conflicts(attempt).await?)
        }
        StateCall::Names => {
            let objects = storage.list().await?;
            let key = |object| StoredValueHeader::parse(object).map(|header| header.key);
            let names: Result<BTreeSet<_>, _> = objects.iter().map(key).collect();
            respond(&names?)
        }
    }
}

async fn log_call(caller: &MesosCaller, body: &[u8]) -> StorageResult<MesosResponse> {
    let (storage, call) = CallerStorage::open(caller, "log", body)?;
    match call {
        LogCall::Elect => respond(&retry_conflicts(|| storage.elect()).await?),
        LogCall::Write(write) => respond(&retry_conflicts(|| storage.write(&write)).await?),
        LogCall::Bounds => respond(&storage.head().await?.bounds),
        LogCall::Read { from, to } => respond(&storage.read(from, to).await?),
    }
}

fn respond(body: &impl Serialize) -> StorageResult<MesosResponse> {
    let mut response = MesosResponse::new(MesosBody::full(serde_json::to_vec(body)?));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}

/// Repeats a read and the write that depends on it while another write comes in between.
async fn retry_conflicts<T, F>(attempt: impl Fn() -> F) -> StorageResult<T>
where
    F: Future<Output = StorageResult<T>>,
{
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(StorageCallError::Api(error)) if matches!(error.code(), Some(404 | 409)) => {}
            outcome => return outcome,
        }
    }
    attempt().await
}

impl CallerStorage {
    fn open<C: DeserializeOwned>(
        caller: &MesosCaller,
        kind: &str,
        body: &[u8],
    ) -> StorageResult<(Self, C)> {
        let StorageRequest { store, call } = codec::from_slice(body)?;
        let storage = Self {
            client: caller.client.clone(),
            objects: Api::namespaced(caller.client.clone(), &caller.namespace),
            layout: StorageLayout::new(&caller.namespace, kind, store)?,
        };
        Ok((storage, call))
    }

    async fn header(&self, key: &str) -> StorageResult<Option<StoredValueHeader>> {
        let name = self.layout.object_name(key, 0);
        let found = self.objects.get_metadata_opt(&name).await?;
        let header = found.map(|object| StoredValueHeader::parse(&object.metadata));
        Ok(header.transpose()?)
    }

    async fn part(&self, key: &str, part: usize) -> StorageResult<Option<StoredValue>> {
        let name = self.layout.object_name(key, part);
        let found = self.objects.get_opt(&name).await?;
        Ok(found.map(StoredValue::parse).transpose()?)
    }

    /// Reads all parts of a value, and starts again if it changes meanwhile.
    async fn value(&self, key: &str) -> StorageResult<Option<StoredValue>> {
        let mut previous = None;
        'read: loop {
            let Some(mut value) = self.part(key, 0).await? else {
                return Ok(None);
            };
            // No write explains why the parts did not match.
            if previous.replace(value.header.clone()).as_ref() == Some(&value.header) {
                return Err(StorageRefusal::Damaged(self.layout.object_name(key, 0)).into());
            }
            for part in 1..value.header.parts {
                let next = self.part(key, part).await?;
                match next.and_then(|next| value.join(next)) {
                    Some(longer) => value = longer,
                    None => continue 'read,
                }
            }
            return Ok(Some(value));
        }
    }

    async fn list(&self) -> StorageResult<Vec<ObjectMeta>> {
        let params = ListParams::default().labels(&self.layout.label_selector());
        let objects = self.objects.list_metadata(&params).await?;
        Ok(objects.into_iter().map(|object| object.metadata).collect())
    }

    async fn execute(&self, plan: StoragePlan) -> StorageResult<StorageOutcome> {
        match plan {
            StoragePlan::Commit(operations) => self.commit(operations).await?,
            StoragePlan::Respond(outcome) => return Ok(outcome),
        }
        Ok(StorageOutcome::Applied)
    }

    async fn commit(&self, operations: Vec<TransactionOperation>) -> StorageResult<()> {
        let transaction = Transaction::new(Vec::new(), operations);
        let backoff = Backoff::exponential(50, 1_000);
        let should_retry = |unresolved: &UnresolvedTransaction| unresolved.elapsed < COMMIT_TIMEOUT;
        let path = transaction::PATH;
        match stoa_client::submit(&self.client, path, transaction, backoff, should_retry).await {
            TransactionOutcome::Applied(_) => Ok(()),
            TransactionOutcome::Rejected(failure) => Err(ApiRequestError::from(failure).into()),
            TransactionOutcome::Unknown(unresolved) => {
                Err(StorageCallError::Unknown(unresolved.last_error))
            }
        }
    }

    async fn head(&self) -> StorageResult<StoredLogHead> {
        let value = self.value(HEAD_KEY).await?;
        let head = value.map(|value| StoredLogHead::parse(&self.layout, value));
        Ok(head.transpose()?.unwrap_or_default())
    }

    async fn elect(&self) -> StorageResult<LogElection> {
        let head = self.head().await?;
        let writer = uuid::Uuid::new_v4().to_string();
        let operations = head.replace(&self.layout, &writer, head.bounds)?;
        self.commit(operations).await?;
        let ending = head.bounds.ending;
        Ok(LogElection { writer, ending })
    }

    async fn write(&self, write: &LogWrite) -> StorageResult<StorageOutcome> {
        let plan = self.head().await?.plan_write(&self.layout, write)?;
        let outcome = self.execute(plan).await?;
        // Deleting thousands of entries takes longer than a writer waits. If the server stops
        // first, the next truncation deletes the rest.
        if outcome == StorageOutcome::Applied && matches!(write.action, LogAction::Truncate(_)) {
            let storage = self.clone();
            tokio::spawn(async move {
                if let Err(error) = retry_conflicts(|| storage.delete_truncated()).await {
                    let error = stoa_client::error_chain(&error);
                    tracing::warn!(error, "cannot delete the truncated entries of a Mesos log");
                }
            });
        }
        Ok(outcome)
    }

    async fn delete_truncated(&self) -> StorageResult<()> {
        let bounds = self.head().await?.bounds;
        let deletions = bounds.plan_cleanup(&self.layout, self.list().await?);
        for batch in deletions.chunks(CLEANUP_BATCH) {
            self.commit(batch.to_vec()).await?;
        }
        Ok(())
    }

    async fn read(&self, from: u64, to: u64) -> StorageResult<LogReadPage> {
        let mut page = self.head().await?.bounds.start_read(from, to)?;
        while let Some(position) = page.wanted() {
            let key = position.to_string();
            let record = self.value(&key).await;
            if let Ok(Some(record)) = record {
                page.push(record);
                continue;
            }
            // A concurrent truncation is the only valid reason why a record is missing.
            self.head().await?.bounds.start_read(from, to)?;
            let damaged = StorageRefusal::Damaged(self.layout.object_name(&key, 0));
            return Err(record.err().unwrap_or_else(|| damaged.into()));
        }
        Ok(page)
    }
}

impl From<kube::Error> for StorageCallError {
    fn from(error: kube::Error) -> Self {
        Self::Api(error.into())
    }
}

impl StorageCallError {
    /// The library retries after a 503 and gives up after any other status.
    fn response(&self) -> MesosResponse {
        let mut message = stoa_client::error_chain(self);
        let status = match self {
            Self::Malformed(_) | Self::Refused(_) => StatusCode::BAD_REQUEST,
            Self::Unknown(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Api(error) => match error.code() {
                Some(403) => {
                    message += " (State and Log need the role stoa:mesos-storage or edit)";
                    StatusCode::FORBIDDEN
                }
                None | Some(401 | 408 | 429 | 500..) => StatusCode::SERVICE_UNAVAILABLE,
                Some(_) => StatusCode::CONFLICT,
            },
        };
        text(status, message)
    }
}
