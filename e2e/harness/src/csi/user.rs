//! What a user does with claims and tasks. Every step survives the loss of a server.

use std::path::PathBuf;
use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};

use super::storage::{SECRET, SECRET_KEY};
use crate::{TestResult, error, wait};

/// Long enough for a step in which every call is followed by a restart.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(super) const PERSISTENT_VOLUMES: &str = "/api/v1/persistentvolumes";
pub(super) const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";
pub(super) const VOLUMES: &str = "/apis/stoa.dev/v1/namespaces/kube-system/volumes";
pub(super) const STORAGE_API: &str = "/apis/storage.k8s.io/v1";

/// The framework of all tasks.
pub(super) const FRAMEWORK: &str = "csi";

/// A user of the cluster.
pub(super) struct ClaimUser {
    pub(super) client: Client,
    /// A directory in which tasks mark their progress.
    pub(super) marks: PathBuf,
}

impl ClaimUser {
    /// Creates the classes `late` and `early`, with the two binding modes, and their Secret.
    pub(super) async fn create_classes(&self, driver: &str) -> TestResult<()> {
        self.create_secret("csi").await?;
        let mut parameters = json!({"tier": "fast"});
        for calls in ["provisioner", "controller-publish", "node-stage"] {
            let prefix = format!("csi.storage.k8s.io/{calls}-secret");
            parameters[format!("{prefix}-name")] = "csi".into();
            parameters[format!("{prefix}-namespace")] = "${pvc.namespace}".into();
        }
        for (name, mode) in [("late", "WaitForFirstConsumer"), ("early", "Immediate")] {
            let class = json!({
                "metadata": {"name": name}, "provisioner": driver, "parameters": parameters,
                "volumeBindingMode": mode, "allowVolumeExpansion": true,
            });
            self.create(&format!("{STORAGE_API}/storageclasses"), &class)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn create_secret(&self, name: &str) -> TestResult<()> {
        let secret = json!({"metadata": {"name": name}, "stringData": {SECRET_KEY: SECRET}});
        self.create("/api/v1/namespaces/default/secrets", &secret)
            .await
    }

    /// Creates a claim of 1Mi, and returns the name of the volume that is provisioned for it.
    pub(super) async fn claim(&self, name: &str, class: &str, mode: &str) -> TestResult<String> {
        let spec = json!({"storageClassName": class, "accessModes": [mode], "resources": {"requests": {"storage": "1Mi"}}});
        self.create(CLAIMS, &json!({"metadata": {"name": name}, "spec": spec}))
            .await?;
        let claim = self.wait_for(CLAIMS, name, "/metadata/name", name).await?;
        Ok(format!(
            "pvc-{}",
            claim["metadata"]["uid"].as_str().unwrap_or_default()
        ))
    }

    /// Creates a task on an agent that has a volume at `data`. `source` is a claim's name, or a volume.
    pub(super) async fn launch(
        &self,
        name: &str,
        agent: &str,
        source: &Value,
        script: &str,
    ) -> TestResult<()> {
        let volume = match source.as_str() {
            Some(claim) => {
                json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}})
            }
            None => source.clone(),
        };
        let spec = json!({
            "framework": FRAMEWORK, "command": ["sh", "-c", script],
            "resources": {"cpus": "0.01", "mem": "32Mi"},
            "constraints": [{"attribute": "agent", "operator": "In", "values": [agent]}],
            "volumes": [volume], "volumeMounts": [{"name": "v", "mountPath": "data"}],
        });
        self.create(TASKS, &json!({"metadata": {"name": name}, "spec": spec}))
            .await
    }

    /// Starts a task that writes its name to the volume and keeps running.
    pub(super) async fn hold(&self, name: &str, agent: &str, source: &Value) -> TestResult<()> {
        let script = self.marking(name, &format!("echo {name} > data/{name}"));
        self.launch(name, agent, source, &script).await?;
        self.wait_for_mark(name).await
    }

    /// Returns a script that runs a command, marks its success, and keeps running.
    pub(super) fn marking(&self, name: &str, command: &str) -> String {
        let mark = self.marks.join(name);
        format!("{command} && touch {} && exec sleep 600", mark.display())
    }

    pub(super) async fn wait_for_mark(&self, name: &str) -> TestResult<()> {
        let mark = self.marks.join(name);
        wait::until(&format!("the mark of {name}"), STEP_TIMEOUT, async || {
            let task = self
                .send("GET", &format!("{TASKS}/{name}"), &Value::Null)
                .await?;
            error::ensure(mark.exists(), || task["status"].to_string())
        })
        .await
    }

    /// Starts a task that succeeds if it finds what `writer` wrote.
    pub(super) async fn read(
        &self,
        name: &str,
        agent: &str,
        claim: &str,
        writer: &str,
    ) -> TestResult<()> {
        self.launch(
            name,
            agent,
            &json!(claim),
            &format!("grep -x {writer} data/{writer}"),
        )
        .await
    }

    pub(super) async fn create(&self, collection: &str, object: &Value) -> TestResult<()> {
        self.write("POST", collection, object, 409).await
    }

    pub(super) async fn delete(&self, collection: &str, name: &str) -> TestResult<()> {
        self.write("DELETE", &format!("{collection}/{name}"), &json!({}), 404)
            .await
    }

    /// Repeats a write until it succeeds, or fails with `done`: an earlier attempt has taken effect.
    pub(super) async fn write(
        &self,
        method: &str,
        path: &str,
        body: &Value,
        done: u16,
    ) -> TestResult<()> {
        wait::until(
            &format!("{method} {path}"),
            STEP_TIMEOUT,
            async || match self.send(method, path, body).await {
                Err(kube::Error::Api(status)) if status.code == done => Ok(()),
                response => Ok(response.map(drop)?),
            },
        )
        .await
    }

    /// Waits until the text at `pointer` contains `wanted`, and returns the object.
    pub(super) async fn wait_for(
        &self,
        collection: &str,
        name: &str,
        pointer: &str,
        wanted: &str,
    ) -> TestResult<Value> {
        let path = format!("{collection}/{name}");
        wait::until(
            &format!("{wanted:?} at {pointer} of {path}"),
            STEP_TIMEOUT,
            async || {
                let object = self.send("GET", &path, &Value::Null).await?;
                let found = object.pointer(pointer).and_then(Value::as_str);
                error::ensure(found.is_some_and(|it| it.contains(wanted)), || {
                    object["status"].to_string()
                })?;
                Ok(object)
            },
        )
        .await
    }

    pub(super) async fn wait_until_gone(&self, collection: &str, name: &str) -> TestResult<()> {
        let path = format!("{collection}/{name}");
        wait::until(
            &format!("{path} to be gone"),
            STEP_TIMEOUT,
            async || match self.send("GET", &path, &Value::Null).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
                response => Err(crate::TestError::new(response?.to_string())),
            },
        )
        .await
    }

    /// Deletes a claim, and waits until its provisioned volume is gone.
    pub(super) async fn delete_claim(&self, claim: &str, volume: &str) -> TestResult<()> {
        self.delete(CLAIMS, claim).await?;
        self.wait_until_gone(PERSISTENT_VOLUMES, volume).await?;
        self.wait_until_gone(VOLUMES, volume).await
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: &Value) -> kube::Result<Value> {
        let media = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() {
            Vec::new()
        } else {
            body.to_string().into()
        };
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("Content-Type", media);
        self.client
            .request(request.body(body).map_err(kube::Error::HttpError)?)
            .await
    }
}
