//! Runs credential providers, and keeps their responses for as long as they allow.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use stoa_manifests::codec;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::credential_provider::{CredentialProvider, CredentialProviderResponse, CredentialScope};
use crate::login::DockerConfig;
use crate::name::RegistryReference;
use crate::sources::PullSource;

/// As in the kubelet.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// The most responses of one provider that are kept. Tenants choose the names of images.
const RESPONSES_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct CachingProvider {
    provider: CredentialProvider,
    /// Locked while the program runs, so that a rollout runs it once.
    responses: Mutex<Vec<ProvidedCredentials>>,
}

#[derive(Debug)]
struct ProvidedCredentials {
    requested: RegistryReference,
    scope: CredentialScope,
    received_at: Instant,
    lifetime: Duration,
    logins: DockerConfig,
}

/// Adds the providers' credentials for each place after those of Secrets. Also returns their failures.
pub(super) async fn add_sources(
    providers: &[CachingProvider],
    sources: &[PullSource],
) -> (Vec<PullSource>, Vec<String>) {
    let mut all = Vec::new();
    let mut failures = Vec::new();
    for of_place in sources.chunk_by(|a, b| a.image == b.image) {
        let first = &of_place[0];
        let mut logins = Vec::new();
        for one in providers
            .iter()
            .filter(|it| it.provider.matches(&first.image))
        {
            match one.credentials_for(&first.image).await {
                Ok(found) => logins.extend(found),
                Err(error) => {
                    let program = one.provider.program.display();
                    failures.push(format!("the credential provider {program} failed: {error}"));
                }
            }
        }
        all.extend(
            of_place
                .iter()
                .filter(|it| it.credentials.is_some() || logins.is_empty())
                .cloned(),
        );
        all.extend(logins.into_iter().map(|login| PullSource {
            credentials: Some(login),
            holders: vec![String::new()],
            ..first.clone()
        }));
    }
    (all, failures)
}

impl CachingProvider {
    pub(super) fn new(provider: &CredentialProvider) -> Self {
        Self {
            provider: provider.clone(),
            responses: Mutex::default(),
        }
    }

    async fn credentials_for(&self, image: &RegistryReference) -> io::Result<Vec<String>> {
        let mut responses = self.responses.lock().await;
        responses.retain(|it| it.received_at.elapsed() < it.lifetime);
        if let Some(known) = responses
            .iter()
            .find(|it| it.scope.covers(&it.requested, image))
        {
            return Ok(known.logins.credentials_for(image));
        }
        let response = timeout(RUN_TIMEOUT, self.run(image)).await??;
        let lifetime = response
            .cache_duration
            .unwrap_or(self.provider.default_cache_duration);
        let logins = DockerConfig::new(response.auth.unwrap_or_default());
        let credentials = logins.credentials_for(image);
        responses.truncate(RESPONSES_MAX - 1);
        responses.push(ProvidedCredentials {
            requested: image.clone(),
            scope: response.cache_key_type,
            received_at: Instant::now(),
            lifetime: lifetime.0,
            logins,
        });
        Ok(credentials)
    }

    /// Tenants read the error, and so it has none of the program's output.
    async fn run(&self, image: &RegistryReference) -> io::Result<CredentialProviderResponse> {
        let provider = &self.provider;
        let mut child = Command::new(&provider.program)
            .args(provider.args.iter().flatten())
            .envs(
                provider
                    .env
                    .iter()
                    .flatten()
                    .map(|it| (&it.name, &it.value)),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let request = json!({
            "apiVersion": provider.api_version,
            "kind": "CredentialProviderRequest",
            "image": format!("{}/{}", image.host, image.repository),
        });
        if let Some(mut input) = child.stdin.take() {
            let _may_be_unread = input.write_all(format!("{request}\n").as_bytes()).await;
        }
        let output = child.wait_with_output().await?;
        if !output.status.success() {
            return Err(io::Error::other(format!(
                "{}; see the agent's log",
                output.status
            )));
        }
        let response = codec::from_slice(&output.stdout).ok();
        response.ok_or_else(|| io::Error::other("it prints no valid CredentialProviderResponse"))
    }
}
