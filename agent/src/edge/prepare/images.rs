//! Pulls a run's images concurrently, with backoff on transient errors.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Container;
use rustix::fs::OFlags;
use stoa_image::edge::fetch::sandbox::Sandbox;
use stoa_image::edge::{ImageRequest, PullProgressFn};
use stoa_image::login::PullSecret;
use stoa_image::name::PullPolicy;
use stoa_runtime::container_spec::{RunContainers, UnpackedImage};
use stoa_runtime::{ExitCause, RunId, RunSpec, StartBlocker};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::containers::{PrepareProgress, ProgressFn};
use super::{RunPreparer, prepare_failure};

/// Initial backoff after a transient pull failure. It doubles each time, as in the kubelet.
pub(super) const BACKOFF_INITIAL: Duration = Duration::from_secs(10);

/// Maximum backoff.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Maximum concurrent image pulls per run.
const CONCURRENCY: usize = 4;

/// Where a Mesos task's URIs put Docker's configuration, in the sandbox.
const LOGIN_FILES: [&str; 2] = [".docker/config.json", ".dockercfg"];

/// Maximum size of such a file.
const LOGIN_BYTES_MAX: u64 = 1 << 20;

/// Reads the registry credentials in a sandbox. Symlinks do not lead out of it.
fn sandbox_logins(sandbox: &Path) -> impl Iterator<Item = PullSecret> {
    LOGIN_FILES.into_iter().filter_map(|name| {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = Sandbox::open(sandbox).and_then(|own| own.open_beneath(Path::new(name), flags));
        let mut bytes = Vec::new();
        File::from(file.ok()?)
            .take(LOGIN_BYTES_MAX)
            .read_to_end(&mut bytes)
            .ok()?;
        Some(PullSecret::parse(name, &bytes))
    })
}

impl RunPreparer {
    /// Pulls the image of each container that has one and returns the images by container name.
    /// Pulls are concurrent, subject to the agent-wide download limit.
    pub(super) async fn pull_images(
        &self,
        id: &RunId,
        pod: &RunContainers,
        secrets: &[PullSecret],
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<BTreeMap<String, UnpackedImage>, ExitCause> {
        let mut secrets = secrets.to_vec();
        if pod.policy().has_sandbox_logins {
            secrets.extend(sandbox_logins(&self.data_dir.sandbox(id)));
        }
        let containers = pod.containers.iter().map(|member| &member.spec);
        let named = containers.filter_map(|container| {
            Some((container.name.clone(), pull_request(container, &secrets)?))
        });
        self.pull_all(id, (named.collect(), false), report, stop)
            .await
    }

    /// Pulls the image of each `image` volume, and returns the images by volume name.
    pub(super) async fn pull_volume_images(
        &self,
        id: &RunId,
        pod: &RunContainers,
        secrets: &[PullSecret],
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<BTreeMap<String, UnpackedImage>, ExitCause> {
        let named = pod.volumes.iter().filter_map(|volume| {
            let source = volume.image.as_ref()?;
            let request = image_request(
                source.reference.clone(),
                source.pull_policy.as_deref(),
                secrets,
            )?;
            Some((volume.name.clone(), request))
        });
        let wanted = (named.collect(), pod.policy().retries_preparation);
        self.pull_all(id, wanted, report, stop).await
    }

    /// Pulls these images, and with `retries_all` retries permanent errors too. If one pull fails,
    /// cancels the other pulls and waits
    /// for them, so that no pull is still running during [`Self::release`].
    async fn pull_all(
        &self,
        id: &RunId,
        (named, retries_all): (Vec<(String, ImageRequest)>, bool),
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<BTreeMap<String, UnpackedImage>, ExitCause> {
        let stop = &stop.child_token();
        let progress = &Mutex::new(BTreeMap::new());
        let pulls = named.into_iter().map(|(name, wanted)| async move {
            let on_progress = |message: String| {
                let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
                progress.insert(wanted.name.clone(), message);
                let all: Vec<&str> = progress.values().map(String::as_str).collect();
                report(PrepareProgress::Message(all.join("; ")));
            };
            let image = self
                .pull_with_backoff(id, (&wanted, retries_all), &on_progress, report, stop)
                .await;
            let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
            progress.remove(&wanted.name);
            (name, image)
        });
        let pulls: Vec<_> = pulls.collect();
        let mut pulls = stream::iter(pulls).buffer_unordered(CONCURRENCY);
        let mut images = BTreeMap::new();
        let mut failed = None;
        while let Some((name, pulled)) = pulls.next().await {
            match pulled {
                Ok(image) => {
                    images.insert(name, image);
                }
                Err(cause) => {
                    stop.cancel();
                    // Keep the first error. The later ones result from the cancellation.
                    failed.get_or_insert(cause);
                }
            }
        }
        failed.map_or(Ok(images), Err)
    }

    /// Pulls one image. Retries transient errors until the run is cancelled.
    async fn pull_with_backoff(
        &self,
        id: &RunId,
        (request, retries_all): (&ImageRequest, bool),
        on_progress: PullProgressFn<'_>,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<UnpackedImage, ExitCause> {
        let mut request = request.clone();
        let mut backoff = BACKOFF_INITIAL;
        loop {
            let error = match self.obtain_image(&request, id, on_progress, stop).await {
                Ok(image) => return Ok(image),
                Err(error) => error,
            };
            let message = error.to_string();
            if error.is_disk_full() {
                return Err(ExitCause::DiskFull { message });
            }
            if stop.is_cancelled() || !(retries_all || error.is_transient()) {
                return Err(prepare_failure(error.start_blocker(), message));
            }
            // The cause may be this host's DNS or network. The last agent that is tried waits.
            let may_move = |spec: RunSpec| spec.has_other_agent && !spec.is_pilot();
            if !retries_all
                && backoff > BACKOFF_INITIAL
                && self
                    .data_dir
                    .run(id)
                    .spec()
                    .is_ok_and(|spec| spec.is_some_and(may_move))
            {
                return Err(prepare_failure(StartBlocker::Image, message));
            }
            let delay = backoff.max(error.retry_after());
            let message = format!("{error}; retrying in {} s", delay.as_secs());
            report(PrepareProgress::Blocked(
                StartBlocker::ImageBackOff,
                message,
            ));
            // Cancellation ends this wait early, and the next pull attempt then returns
            // immediately.
            let (files, known): (Vec<_>, Vec<_>) = request
                .credentials
                .iter()
                .cloned()
                .partition(|one| LOGIN_FILES.contains(&&*one.name));
            let changed = self.volumes.changed_pull_secrets(id, &known);
            if let Ok(Some(secrets)) = timeout(delay, stop.run_until_cancelled(changed)).await {
                request.credentials = [secrets, files].concat();
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
}

pub(super) fn pull_request(
    container: &Container,
    credentials: &[PullSecret],
) -> Option<ImageRequest> {
    let policy = container.image_pull_policy.as_deref();
    image_request(container.image.clone(), policy, credentials)
}

fn image_request(
    name: Option<String>,
    policy: Option<&str>,
    credentials: &[PullSecret],
) -> Option<ImageRequest> {
    let name = name?;
    Some(ImageRequest {
        policy: PullPolicy::for_image(policy, &name),
        credentials: credentials.to_vec(),
        name,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_runtime::edge::files::data_dir::AgentDataDir;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::super::PreparerConfig;
    use super::*;

    #[test]
    fn logins_are_read_from_the_sandbox_and_not_through_a_symlink() {
        let root = tempfile::tempdir().unwrap();
        let sandbox = root.path().join("box");
        let login = br#"{"auths": {"r": {"auth": "YTpi"}}}"#;
        std::fs::create_dir_all(sandbox.join(".docker")).unwrap();
        std::fs::write(sandbox.join(LOGIN_FILES[0]), login).unwrap();
        std::fs::write(root.path().join("other"), login).unwrap();
        std::os::unix::fs::symlink("../other", sandbox.join(LOGIN_FILES[1])).unwrap();
        let found: Vec<_> = sandbox_logins(&sandbox).collect();
        assert_eq!(found, [PullSecret::parse(LOGIN_FILES[0], login)]);
    }

    #[tokio::test]
    #[ignore = "system tier: needs root"]
    async fn failed_pull_cancels_the_other_pulls() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let (events, _inbox) = mpsc::channel(64);
        let gatherer = RunPreparer::open(data_dir, events, PreparerConfig::default()).unwrap();
        let slow = format!("{}/app:1", silent.local_addr().unwrap());
        let nowhere = format!("oci:{}/nowhere", root.path().display());
        let named = [slow, nowhere].map(|name| {
            let wanted = ImageRequest {
                name: name.clone(),
                ..ImageRequest::default()
            };
            (name, wanted)
        });
        let id = RunId::new("u", 0).unwrap();
        let stop = CancellationToken::new();
        let pulled = gatherer.pull_all(&id, (named.into(), false), &|_| {}, &stop);
        let pulled = timeout(Duration::from_secs(30), pulled).await.unwrap();
        let Err(ExitCause::NotProvisioned { message, .. }) = pulled else {
            panic!("{pulled:?}");
        };
        assert!(message.contains("nowhere has no such image"), "{message}");
        assert!(!stop.is_cancelled(), "the run itself goes on to say so");
    }
}
