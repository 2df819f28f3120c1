//! The exec plugin of a kubeconfig. kube runs it three times for each server, and each run may need a
//! browser or a hardware key.

use std::io::{self, IsTerminal};
use std::process::{Command, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use jiff::Timestamp;
use kube::client::Body;
use kube::config::{AuthInfo, ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use tower::{BoxError, service_fn};

/// A plugin, and its last result.
pub(super) struct ExecPlugin {
    config: ExecConfig,
    status: ExecCredentialStatus,
}

#[derive(Deserialize)]
struct ExecCredential {
    status: ExecCredentialStatus,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExecCredentialStatus {
    token: Option<String>,
    expiration_timestamp: Option<Timestamp>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
}

impl ExecPlugin {
    /// Runs the user's plugin, unless the user has none or has another way to authenticate.
    pub(super) fn start(user: &AuthInfo) -> Result<Option<Self>, BoxError> {
        let has_other = user.token.is_some()
            || user.token_file.is_some()
            || user.password.is_some()
            || user.auth_provider.is_some();
        if has_other {
            return Ok(None);
        }
        user.exec.clone().map(Self::run).transpose()
    }

    fn run(config: ExecConfig) -> Result<Self, BoxError> {
        let name = config
            .command
            .as_ref()
            .ok_or("the exec plugin has no command")?;
        let interactive = config.interactive_mode != Some(ExecInteractiveMode::Never)
            && io::stdin().is_terminal();
        let mut request = json!({"apiVersion": config.api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
        if config.provide_cluster_info {
            request["spec"]["cluster"] = serde_json::to_value(&config.cluster)?;
        }
        let env = config
            .env
            .iter()
            .flatten()
            .filter_map(|it| it.get("name").zip(it.get("value")));
        let output = Command::new(name)
            .args(config.args.iter().flatten())
            .envs(env)
            .env("KUBERNETES_EXEC_INFO", request.to_string())
            .stdin(if interactive {
                Stdio::inherit()
            } else {
                Stdio::null()
            })
            .stderr(Stdio::inherit())
            .output();
        let hint = config
            .install_hint
            .as_deref()
            .unwrap_or("check the kubeconfig's command");
        let output = output
            .map_err(|error| format!("cannot run the exec plugin {name}: {error}; {hint}"))?;
        if !output.status.success() {
            return Err(format!("the exec plugin {name} failed: {}", output.status).into());
        }
        // A decoder's error could quote the credentials.
        let value = stoa_manifests::decode::parse_value(&output.stdout).ok();
        let ExecCredential { status } = value
            .and_then(|it| stoa_manifests::codec::from_value(&it).ok())
            .ok_or_else(|| format!("the exec plugin {name} prints no valid ExecCredential"))?;
        Ok(Self { config, status })
    }

    /// Removes the plugin from a user, and adds its certificate.
    pub(super) fn replace_in(&self, user: &mut AuthInfo) {
        user.exec = None;
        if let Some(certificate) = &self.status.client_certificate_data
            && let Some(key) = &self.status.client_key_data
        {
            user.client_certificate_data = Some(STANDARD.encode(certificate));
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
    }

    /// Returns a client that adds the token, and runs the plugin again when that has expired.
    pub(super) fn wrap(self, client: kube::Client) -> kube::Client {
        if self.status.token.is_none() {
            return client;
        }
        let plugin = Arc::new(Mutex::new(self));
        let namespace = client.default_namespace().to_owned();
        let send = move |mut request: Request<Body>| {
            let plugin = Arc::clone(&plugin);
            let client = client.clone();
            async move {
                let value = plugin.lock().await.authorization().await?;
                request.headers_mut().insert(AUTHORIZATION, value);
                Ok::<_, BoxError>(client.send(request).await?)
            }
        };
        kube::Client::new(service_fn(send), namespace)
    }

    async fn authorization(&mut self) -> Result<HeaderValue, BoxError> {
        if self
            .status
            .expiration_timestamp
            .is_some_and(|end| end <= Timestamp::now())
        {
            let config = self.config.clone();
            *self = tokio::task::spawn_blocking(move || Self::run(config)).await??;
        }
        let token = self.status.token.as_deref().unwrap_or_default();
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))?;
        value.set_sensitive(true);
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_plugin_runs_again_only_when_its_token_has_expired() {
        for (year, is_reused) in [(9000, true), (2000, false)] {
            let script = format!(
                r#"echo "status: {{token: pid$$, expirationTimestamp: '{year}-01-01T00:00:00Z'}}""#
            );
            let user = json!({"exec": {"command": "/bin/sh", "args": ["-c", script], "interactiveMode": "Never"}});
            let mut user = serde_json::from_value(user).unwrap();
            let mut plugin = ExecPlugin::start(&user).unwrap().unwrap();
            plugin.replace_in(&mut user);
            assert!(user.exec.is_none());
            let first = format!("Bearer {}", plugin.status.token.as_ref().unwrap());
            assert_eq!(plugin.authorization().await.unwrap() == first, is_reused);
        }
    }
}
