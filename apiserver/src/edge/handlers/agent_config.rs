//! `POST …/agents/NAME/config` gives an agent the ConfigMaps, Secrets and submitters' variables that
//! its tasks reference, and the scripts of its pilots, and nothing else.
//!
//! One request covers many tasks. Each task's version is a hash of the objects' revisions, so the
//! server reads and decrypts only what has changed.

mod pilot;

use std::collections::BTreeMap;
use std::convert::Infallible;

use aws_lc_rs::digest::{Context as Hasher, SHA256};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use k8s_openapi::api::batch::v1::Job;
use kube::core::PartialObjectMeta;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::kinds::agent_group::is_borrowed;
use stoa_manifests::kinds::submission::SealedVariables;
use stoa_manifests::kinds::{Agent, GROUP, PilotSpec, TaskSpec};
use stoa_manifests::references::TaskReferences;
use stoa_manifests::wire::{
    ConfigData, ConfigRequest, ConfigResponse, ConfigTask, PILOT_SCRIPTS, TaskConfigResult,
    config_key,
};
use stoa_manifests::workload::JOB_NAME_LABEL;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_registry::authorize::{agent_name, is_superuser};
use stoa_registry::task_fields::decode_spec;
use stoa_registry::vault::Vault;
use stoa_store::StoreView;

use crate::edge::audit::AuditRecord;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;
use crate::sealed_variables;

/// Maximum number of tasks in one request.
const TASKS_MAX: usize = 512;

/// Once a response reaches this size, the agent must request the remaining tasks again.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Maximum total size of the objects that one task references: about thirty objects of the maximum
/// size.
const TASK_BYTES_MAX: usize = 32 << 20;

/// The audit annotation that lists the objects that were read.
const READ_ANNOTATION: &str = "stoa.dev/read";

/// Maximum length of that annotation.
const READ_ANNOTATION_BYTES_MAX: usize = 4 << 10;

/// Handles an agent's config request.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    body: Result<JsonBody<ConfigRequest>, StatusError>,
) -> Result<Response, StatusError> {
    // The response contains Secrets, so no role can grant anyone else access to it.
    if agent_name(&info.user) != Some(agent.as_str()) && !is_superuser(&info.user) {
        let text =
            format!("only agent \"{agent}\" may read the ConfigMaps and Secrets of its tasks");
        return Err(StatusError::forbidden_text(text));
    }
    let JsonBody(body) = body?;
    if body.tasks.len() > TASKS_MAX {
        let text = format!("tasks: at most {TASKS_MAX} in one request");
        return Err(StatusError::bad_request(text));
    }
    context.store().barrier().await?;
    let view = context.store().view();
    let mut builder = ConfigResponseBuilder {
        view: &view,
        vault: context.engine.vault(),
        agent: &agent,
        objects: BTreeMap::new(),
        bytes: 0,
    };
    let tasks = body
        .tasks
        .iter()
        .map(|task| builder.task_update(task))
        .collect();
    let objects = builder.objects;
    audit_reads(info.audit, &objects);
    unaudited_response(&ConfigResponse { tasks, objects })
}

/// Lists in the audit record which objects the response contains.
pub(super) fn audit_reads(record: Option<AuditRecord>, objects: &BTreeMap<String, ConfigData>) {
    if !objects.is_empty()
        && let Some(record) = record
    {
        let names = [(READ_ANNOTATION.to_owned(), annotation_value(objects))];
        record.annotations().set(names.into());
    }
}

/// The audit log records any response of known length. This one is streamed, so that Secrets stay
/// out of the log.
pub(super) fn unaudited_response(body: &impl serde::Serialize) -> Result<Response, StatusError> {
    let text = serde_json::to_vec(body).map_err(StatusError::internal)?;
    let text = futures::stream::once(async move { Ok::<_, Infallible>(Bytes::from(text)) });
    Ok(response::bytes(
        200,
        response::JSON,
        Body::from_stream(text),
    ))
}

/// Returns the names of the objects, truncated to the annotation's limit.
fn annotation_value(objects: &BTreeMap<String, ConfigData>) -> String {
    let mut text = String::new();
    for name in objects.keys() {
        if text.len() + name.len() > READ_ANNOTATION_BYTES_MAX {
            text += " ...";
            break;
        }
        if !text.is_empty() {
            text.push(' ');
        }
        text += name;
    }
    text
}

/// Builds a response from one view of the store.
struct ConfigResponseBuilder<'a> {
    view: &'a StoreView,
    vault: &'a Vault,
    agent: &'a str,
    objects: BTreeMap<String, ConfigData>,
    bytes: usize,
}

impl ConfigResponseBuilder<'_> {
    fn task_update(&mut self, requested: &ConfigTask) -> TaskConfigResult {
        let Some((metadata, spec)) = self.task(requested) else {
            return TaskConfigResult::NotYours;
        };
        let wanted = referenced_objects(&TaskReferences::from_spec(&spec));
        let mut labels: BTreeMap<String, String> = field_or_default(&metadata, "labels");
        if spec.pod.is_some() {
            labels.remove(stoa_manifests::derived::NO_BACKUP_LABEL);
        }
        let annotations = field_or_default(&metadata, "annotations");
        let version = self.version(&requested.namespace, &wanted, &[&labels, &annotations]);
        if version == requested.seen {
            return TaskConfigResult::Unchanged;
        }
        if self.bytes >= RESPONSE_BYTES_MAX {
            return TaskConfigResult::Later;
        }
        if !self.add(&requested.namespace, &wanted) {
            return TaskConfigResult::TooMuch;
        }
        if let Some(pilot) = &spec.pilot {
            self.add_pilot_submission(requested, pilot, &annotations);
        } else if let Some(sealed) = spec.sealed_variables() {
            self.add_variables(&requested.namespace, sealed, labels.get(JOB_NAME_LABEL));
        }
        TaskConfigResult::Changed {
            version,
            labels,
            annotations,
        }
    }

    /// Adds a pilot's script and variables, which its array stores once for all pilots.
    fn add_pilot_submission(
        &mut self,
        requested: &ConfigTask,
        pilot: &PilotSpec,
        annotations: &BTreeMap<String, String>,
    ) {
        let namespace = requested.namespace.as_str();
        let item = self
            .view
            .get(&keys::object("batch", "jobs", Some(namespace), &pilot.job));
        let job = item.and_then(|item| object::decode_as::<Job>(&item.value));
        let job = job
            .filter(|job| stoa_registry::plugins::pilot::has_admitted_submission(job, annotations));
        let Some(submission) = job.and_then(|job| pilot::complete_submission(pilot, &job)) else {
            return;
        };

        if let Some(sealed) = &submission.variables {
            self.add_variables(namespace, sealed, None);
        }
        if let Some(script) = submission.script {
            self.bytes += script.text.len();
            let data = ConfigData {
                text: BTreeMap::from([("script".to_owned(), script.text)]),
                ..ConfigData::default()
            };
            let key = config_key(PILOT_SCRIPTS, namespace, &requested.uid);
            self.objects.insert(key, data);
        }
    }

    /// Adds a submitter's variables, if they can be decrypted. Anybody may change a label or a Job's
    /// annotation, but only the ciphertext with this user and id opens.
    fn add_variables(&mut self, namespace: &str, sealed: &SealedVariables, job: Option<&String>) {
        let own = config_key(SealedVariables::PLURAL, namespace, &sealed.name());
        if self.objects.contains_key(&own) {
            return;
        }
        let mut sealed = sealed.clone();
        if sealed.data.is_empty()
            && let Some(job) = job
            && let Some(item) = self
                .view
                .get(&keys::object("batch", "jobs", Some(namespace), job))
            && let Some(job) = object::decode_as::<PartialObjectMeta>(&item.value)
        {
            let mut annotations = job.metadata.annotations.unwrap_or_default();
            sealed.data = annotations
                .remove(SealedVariables::ANNOTATION)
                .unwrap_or_default();
        }
        if let Some(text) = sealed_variables::open(self.vault, namespace, &sealed) {
            self.bytes += text.values().map(String::len).sum::<usize>();
            self.objects.insert(
                own,
                ConfigData {
                    text,
                    ..ConfigData::default()
                },
            );
        }
    }

    /// Metadata and spec of a task, if it is bound to the agent.
    fn task(&self, requested: &ConfigTask) -> Option<(Value, TaskSpec)> {
        let key = keys::object(GROUP, "tasks", Some(&requested.namespace), &requested.name);
        let mut task = object::decode(&self.view.get(&key)?);
        let is_it = *metadata::text(&task, "uid") == *requested.uid;
        let spec = decode_spec(&task)?;
        let is_here = is_it && spec.agent.as_deref() == Some(self.agent);
        is_here.then(|| (task["metadata"].take(), spec))
    }

    fn version(
        &self,
        namespace: &str,
        wanted: &[(&'static str, String)],
        maps: &[&BTreeMap<String, String>],
    ) -> String {
        let mut hasher = Hasher::new(&SHA256);
        // Names contain no NUL byte, so it is an unambiguous separator.
        let mut add = |text: &str| {
            hasher.update(text.as_bytes());
            hasher.update(&[0]);
        };
        for (plural, name) in wanted {
            let revision = self.view.revision_of(&key(plural, namespace, name));
            add(plural);
            add(name);
            add(&revision.unwrap_or_default().to_string());
        }
        for (name, value) in maps.iter().flat_map(|map| map.iter()) {
            add(name);
            add(value);
        }
        URL_SAFE_NO_PAD.encode(hasher.finish())
    }

    /// Adds the objects that exist. False if they are too large for one task.
    fn add(&mut self, namespace: &str, wanted: &[(&'static str, String)]) -> bool {
        let mut found = BTreeMap::new();
        let mut bytes = 0;
        for (plural, name) in wanted {
            let own = config_key(plural, namespace, name);
            if self.objects.contains_key(&own) {
                continue;
            }
            let Some(item) = self.view.get(&key(plural, namespace, name)) else {
                continue;
            };
            bytes += item.value.len();
            if bytes > TASK_BYTES_MAX {
                return false;
            }
            let object = object::decode(&self.vault.open(item));
            let mut data = config_data(plural, &object);
            if data.bytes.keys().any(|key| key.starts_with(".docker")) {
                metadata::text(&object, "uid").clone_into(&mut data.uid);
            }
            found.insert(own, data);
        }
        self.bytes += bytes;
        self.objects.extend(found);
        true
    }
}

fn key(plural: &str, namespace: &str, name: &str) -> Bytes {
    keys::object("", plural, Some(namespace), name)
}

fn referenced_objects(names: &TaskReferences) -> Vec<(&'static str, String)> {
    let maps = names.config_maps.iter().map(|name| ("configmaps", name));
    let secrets = names.secrets.iter().map(|name| ("secrets", name));
    let all = maps.chain(secrets);
    all.map(|(plural, name)| (plural, name.clone())).collect()
}

pub(super) fn config_data(plural: &str, object: &Value) -> ConfigData {
    if plural == "secrets" {
        return ConfigData {
            text: BTreeMap::new(),
            bytes: field_or_default(object, "data"),
            uid: String::new(),
        };
    }
    ConfigData {
        text: field_or_default(object, "data"),
        bytes: field_or_default(object, "binaryData"),
        uid: String::new(),
    }
}

/// A map in an object; empty if it is absent.
fn field_or_default<T: DeserializeOwned + Default>(object: &Value, name: &str) -> T {
    match object.get(name) {
        Some(found) => stoa_manifests::codec::from_value(found).unwrap_or_default(),
        None => T::default(),
    }
}

/// Refuses an agent of another cluster. Its lender has its key, and gets only the Secrets of its tasks.
pub(super) fn refuse_borrowed(context: &ApiContext, agent: &str) -> Result<(), StatusError> {
    let item = context
        .store()
        .view()
        .get(&keys::object(GROUP, "agents", None, agent));
    let stored = item.and_then(|item| object::decode_as::<Agent>(&item.value));
    if stored.is_some_and(|stored| is_borrowed(&stored.spec.taints)) {
        Err(StatusError::forbidden_text(format!(
            "agent {agent:?} is borrowed from another cluster, and serves no Ingress or CSI volume"
        )))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn content_of_both_kinds() {
        let object = json!({"data": {"a": "eA=="}, "binaryData": {"b": "eQ=="}});
        let map = config_data("configmaps", &object);
        assert_eq!((&*map.text["a"], &*map.bytes["b"].0), ("eA==", &b"y"[..]));
        let secret = config_data("secrets", &object);
        assert_eq!(&*secret.bytes["a"].0, b"x");
        assert_eq!(secret.text.len() + secret.bytes.len(), 1);
        assert_eq!(config_data("secrets", &json!({})), ConfigData::default());
    }

    #[test]
    fn long_name_lists_are_truncated() {
        let objects = |count: u32| {
            let one = |n| (format!("secrets/default/{n:04}"), ConfigData::default());
            annotation_value(&(0..count).map(one).collect())
        };
        assert_eq!(objects(2), "secrets/default/0000 secrets/default/0001");
        let long = objects(1_000);
        assert!(long.len() < READ_ANNOTATION_BYTES_MAX + 5 && long.ends_with(" ..."));
    }
}
