//! One of the two servers, and what is compared of its responses.

use std::collections::BTreeMap;
use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};

use super::recorder::RecordingWebhook;
use super::sequence::{KindSample, RequestStep};
use crate::compare::flatten;
use crate::{TestResult, connect, error, wait};

const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The managers that the sequences use.
const MANAGERS: [&str; 4] = ["a", "b", "c", "before-first-apply"];

/// Values that differ by nature. Only their presence counts.
const GENERATED: [&str; 7] = [
    "/metadata/uid",
    "/metadata/resourceVersion",
    "/metadata/creationTimestamp",
    "/metadata/deletionTimestamp",
    "/details/uid",
    "/status/token",
    "/status/expirationTimestamp",
];

pub(super) struct ComparedServer {
    client: Client,
    namespace: String,
    webhook: RecordingWebhook,
    /// The paths of the objects of `setup.yaml`.
    created: Vec<String>,
}

pub(super) struct RequestObservation {
    pub(super) code: u16,
    /// Shown with a difference of codes.
    pub(super) message: String,
    /// For an accepted request: the response, the stored object and the reviews, by path.
    pub(super) values: BTreeMap<String, String>,
}

impl ComparedServer {
    pub(super) async fn set_up(client: Client, namespace: &str) -> TestResult<Self> {
        let webhook = RecordingWebhook::start().await?;
        let text = include_str!("setup.yaml")
            .replace("NAMESPACE", namespace)
            .replace("WEBHOOK_URL", &webhook.url)
            .replace("CA_BUNDLE", &webhook.ca_bundle);
        let objects: BTreeMap<String, Value> = super::parse(&text)?;
        for (path, object) in &objects {
            let path = format!("{path}?fieldManager=compare");
            let response = connect::send_body(
                &client,
                "PATCH",
                &path,
                "application/apply-patch+yaml",
                object.to_string(),
            );
            response.await?.into_json(&path)?;
        }
        wait::until("the kind and both webhooks", SETUP_TIMEOUT, async || {
            connect::get_text(&client, &format!("/api/v1/namespaces/{namespace}/serviceaccounts/default")).await?;
            let path = format!("/apis/compare.example.com/v1/namespaces/{namespace}/widgets?dryRun=All");
            let probe = json!({"apiVersion": "compare.example.com/v1", "kind": "Widget", "metadata": {"name": "probe"}});
            connect::write_json(&client, "POST", &path, &probe).await?;
            error::ensure(webhook.take("probe").len() == 2, || "a webhook was not called".to_owned())
        })
        .await?;
        Ok(Self {
            client,
            namespace: namespace.to_owned(),
            webhook,
            created: objects.into_keys().collect(),
        })
    }

    pub(super) async fn tear_down(&self) -> TestResult<()> {
        for path in self.created.iter().rev() {
            connect::write_json(&self.client, "DELETE", path, &json!({})).await?;
        }
        Ok(())
    }

    pub(super) async fn observe(
        &self,
        kind: &KindSample,
        name: &str,
        step: &RequestStep,
    ) -> TestResult<RequestObservation> {
        let collection = kind.collection(&self.namespace);
        let stored = async || {
            TestResult::Ok(
                connect::get(&self.client, &format!("{collection}/{name}"))
                    .await?
                    .json(),
            )
        };
        let mut body = step.body(name);
        // A custom resource is not replaced without it.
        if step.method == "PUT" && kind.name() == "Widget" {
            body["metadata"]["resourceVersion"] =
                stored().await?["metadata"]["resourceVersion"].take();
        }
        let path = step.path(&collection, name);
        let response = connect::send_body(
            &self.client,
            step.method,
            &path,
            step.media,
            body.to_string(),
        )
        .await?;
        let reviews = self.webhook.take(name);
        let mut values = BTreeMap::new();
        if response.status.is_success() {
            flatten(
                "response".to_owned(),
                &comparable(response.json()),
                &mut values,
            );
            if step.subresource.is_some() || step.method == "DELETE" {
                flatten(
                    "stored".to_owned(),
                    &comparable(stored().await?),
                    &mut values,
                );
            }
            for (phase, review) in reviews {
                let review = comparable_review(&phase, review);
                flatten(phase, &review, &mut values);
            }
        }
        let message = response.json()["message"]
            .as_str()
            .unwrap_or_default()
            .replace(name, "x");
        Ok(RequestObservation {
            code: response.status.as_u16(),
            message,
            values,
        })
    }

    pub(super) async fn remove(&self, kind: &KindSample, name: &str) -> TestResult<()> {
        let path = format!("{}/{name}", kind.collection(&self.namespace));
        let response = connect::send_json(&self.client, "DELETE", &path, &json!({})).await?;
        if response.json()["metadata"]["finalizers"].is_array() {
            let mut patch = json!({"metadata": {"finalizers": null}});
            // Its transition rule refuses an update that keeps the number.
            if kind.name() == "Widget" {
                patch["spec"]["serial"] = Value::Null;
            }
            connect::write_json(&self.client, "PATCH", &path, &patch).await?;
        }
        self.webhook.take(name);
        Ok(())
    }
}

/// A mutating webhook gets an object that each server has completed to another degree.
fn comparable_review(phase: &str, mut review: Value) -> Value {
    json_patch::merge(&mut review, &json!({"uid": null, "userInfo": null}));
    for field in ["object", "oldObject"] {
        let object = comparable(review[field].take());
        review[field] = match phase {
            "mutating" => json!([object["apiVersion"], object["kind"]]),
            _ => object,
        };
    }
    review
}

/// Removes what controllers write, and replaces what is generated.
fn comparable(mut object: Value) -> Value {
    if matches!(object["kind"].as_str(), Some("Deployment" | "Pod")) {
        object["status"] = Value::Null;
    }
    for pointer in GENERATED {
        if let Some(value) = object.pointer_mut(pointer) {
            *value = "set".into();
        }
    }
    let entries = object
        .get_mut("metadata")
        .and_then(|it| it.as_object_mut()?.remove("managedFields"));
    for entry in entries.iter().filter_map(Value::as_array).flatten() {
        let parts = ["manager", "operation", "subresource", "apiVersion"]
            .map(|it| entry[it].as_str().unwrap_or_default());
        if MANAGERS.contains(&parts[0]) {
            object["owners"][parts.join("/")] = entry["fieldsV1"].clone();
        }
    }
    object
}
