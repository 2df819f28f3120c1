//! Gets a run's sent files and items from the servers, and puts their paths into its plan.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use stoa_client::{Backoff, error_chain};
use stoa_image::edge::upload::UploadRequest;
use stoa_manifests::codec;
use stoa_manifests::kinds::upload::{Upload, UploadChunk, UploadContent};
use stoa_runtime::container_spec::{PreparedResources, ProcessPlan};
use stoa_runtime::{ExitCause, IsolationStep, RunId, RunSpec};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::RunPreparer;
use super::containers::{PrepareProgress, ProgressFn};
use super::persistent::resolve_ids;
use crate::edge::sync::loaded_images::ArchiveClient;

/// The chunks of one Upload that are requested at a time.
const CONCURRENCY: usize = 4;

/// Initial and maximum backoff of a request, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 3_000);

/// How often a request is sent if the servers refuse it, or send wrong bytes. A server may not know of
/// the task's binding yet. While no server can respond, the run waits without a limit.
const REFUSALS_MAX: u32 = 8;

/// The delay of the first report of progress, and the longest one. Each report is a write.
const REPORT_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));

/// The logs of a run that is no pilot, which are in its sandbox.
const LOG_FILES: [&str; 2] = ["stdout", "stderr"];

/// Why a run cannot have an Upload.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch {subject}: {error}")]
pub(super) struct UploadFailure {
    subject: String,
    error: io::Error,
}

impl From<UploadFailure> for ExitCause {
    fn from(failure: UploadFailure) -> Self {
        let message = failure.to_string();
        if failure.error.kind() == ErrorKind::StorageFull {
            Self::DiskFull { message }
        } else {
            Self::NotFetched { message }
        }
    }
}

/// One run's fetch of one Upload.
struct UploadFetch<'a> {
    client: &'a ArchiveClient,
    namespace: &'a str,
    name: &'a str,
    content: UploadContent,
    /// How far the fetch has come, or what it waits for. Empty while another run fetches.
    progress: watch::Sender<String>,
}

impl RunPreparer {
    /// Completes the plan of the container that has the run's submission.
    pub(super) async fn provide_uploads(
        &self,
        id: &RunId,
        spec: &RunSpec,
        plan: &mut ProcessPlan,
        resources: &PreparedResources,
        report: ProgressFn<'_>,
    ) -> Result<(), UploadFailure> {
        let Some(run) = &spec.container_spec else {
            return Ok(());
        };
        let Some(submission) = run.submission_of(&plan.name) else {
            return Ok(());
        };
        let fetch = |name, content| UploadFetch {
            client: &self.loaded_images.client,
            namespace: &spec.namespace,
            name,
            content,
            progress: watch::Sender::default(),
        };

        if let Some(name) = submission.items.as_deref() {
            let fetch = fetch(name, UploadContent::Items);
            plan.items = Some(self.fetch_upload(id, &fetch, (0, 0), report).await?);
        }
        if let Some(name) = submission.files.as_deref() {
            let fetch = fetch(name, UploadContent::Files);
            let owner = file_owner(plan, resources);
            let files = self.fetch_upload(id, &fetch, owner, report).await?;
            if !run.is_pilot {
                check_log_names(&files).map_err(|error| fetch.failure(error))?;
            }
            plan.set_sent_files(&files);
        }
        Ok(())
    }

    async fn fetch_upload(
        &self,
        id: &RunId,
        fetch: &UploadFetch<'_>,
        owner: (u32, u32),
        report: ProgressFn<'_>,
    ) -> Result<PathBuf, UploadFailure> {
        let provided = async {
            let upload = fetch.object().await?;
            let request = UploadRequest {
                namespace: fetch.namespace,
                spec: &upload.spec,
                owner,
            };
            let total_mb = upload.spec.bytes() / 1_000_000;
            let mut received = 0;
            let chunks = stream::iter(upload.spec.chunks.clone())
                .map(|chunk| fetch.chunk(chunk))
                .buffered(CONCURRENCY)
                .inspect_ok(|chunk| {
                    received += chunk.len();
                    let text = format!(": {} of {total_mb} MB", received / 1_000_000);
                    fetch.progress.send_replace(text);
                });
            let chunks = chunks.boxed();
            self.images.provide_upload(request, id, chunks).await
        };
        tokio::select! {
            provided = Box::pin(provided) => provided.map_err(|error| fetch.failure(error)),
            never = fetch.report_progress(report) => match never {},
        }
    }
}

impl UploadFetch<'_> {
    fn subject(&self) -> String {
        match self.content {
            UploadContent::Files => format!("the sent files (upload/{})", self.name),
            UploadContent::Items => format!("the items (upload/{})", self.name),
        }
    }

    fn failure(&self, error: io::Error) -> UploadFailure {
        let subject = self.subject();
        UploadFailure { subject, error }
    }

    /// Reads the Upload. So the servers decide for each run whether it may use this host's copy.
    async fn object(&self) -> io::Result<Upload> {
        let path = Upload::path(self.namespace, self.name);
        let body = self.get(&path, None).await?;
        let upload: Upload = codec::from_slice(&body).map_err(io::Error::other)?;
        if upload.spec.content != self.content {
            return Err(io::Error::other("the Upload has another kind of content"));
        }
        Ok(upload)
    }

    async fn chunk(&self, chunk: UploadChunk) -> io::Result<Bytes> {
        let path = Upload::chunk_path(self.namespace, self.name, &chunk);
        self.get(&path, Some(&chunk)).await
    }

    /// Sends a request until it succeeds. The response must be the `expected` chunk, if there is one.
    async fn get(&self, path: &str, expected: Option<&UploadChunk>) -> io::Result<Bytes> {
        let mut backoff = Backoff::exponential(RETRY_MS.0, RETRY_MS.1);
        let mut refusals = 0;
        loop {
            let (problem, is_refusal) = match Box::pin(self.client.get(path)).await {
                Ok(body) if is_intact(&body, expected).await? => return Ok(body),
                Ok(_) => ("a chunk does not match its SHA-256".to_owned(), true),
                Err(error) => {
                    let is_outage = matches!(error.code(), None | Some(408 | 429 | 500..));
                    (error_chain(&error), !is_outage)
                }
            };
            refusals += u32::from(is_refusal);
            if refusals == REFUSALS_MAX {
                return Err(io::Error::other(problem));
            }
            self.progress.send_replace(format!(": {problem}; retrying"));
            backoff.sleep().await;
        }
    }

    async fn report_progress(&self, report: ProgressFn<'_>) -> Infallible {
        let mut delay = REPORT_DELAYS.0;
        let mut reported = String::new();
        loop {
            sleep(delay).await;
            delay = (delay * 2).min(REPORT_DELAYS.1);
            let text = format!("fetching {}{}", self.subject(), *self.progress.borrow());
            if text != reported {
                reported.clone_from(&text);
                report(PrepareProgress::Message(text));
            }
        }
    }
}

async fn is_intact(body: &Bytes, expected: Option<&UploadChunk>) -> io::Result<bool> {
    let Some(chunk) = expected else {
        return Ok(true);
    };
    let bytes = body.clone();
    let found = spawn_blocking(move || digest(&SHA256, &bytes)).await?;
    let found = base16ct::lower::encode_string(found.as_ref());
    Ok(found == chunk.sha256 && body.len() == chunk.bytes as usize)
}

/// Returns the owner of the files that the plan's process sees as its own.
fn file_owner(plan: &ProcessPlan, resources: &PreparedResources) -> (u32, u32) {
    let mut steps = plan.steps.iter();
    if steps.any(|step| matches!(step, IsolationStep::SwapWithRoot(_))) {
        return (0, 0);
    }
    // An unknown user fails the launch, with the usual message.
    resolve_ids(plan, resources.images.get(&plan.name)).unwrap_or_default()
}

/// Fails if a log would hide one of the sent files.
fn check_log_names(files: &Path) -> io::Result<()> {
    let is_sent = |name: &&str| files.join(name).symlink_metadata().is_ok();
    LOG_FILES.into_iter().find(is_sent).map_or(Ok(()), |name| {
        Err(io::Error::other(format!(
            "the task's log has the name {name:?}; rename that file, or do not send it"
        )))
    })
}
