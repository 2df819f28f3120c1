//! Compares how two API servers default and validate Pods. Each creates the manifests in `compare/`
//! as a dry run. `kube_apiserver.jsonl` records the responses of kube-apiserver 1.34.
//! [`workloads`] compares their workload controllers, and [`requests`] their verbs and admission.
//!
//! The spec and the `qosClass` of an accepted Pod are compared, and the status code and error
//! fields of a rejected one. Without `--peer`, the recorded responses are used. Record them again
//! after changing a manifest:
//!
//! ```text
//! stoa-e2e compare --peer KUBECONFIG --record e2e/harness/src/compare/kube_apiserver.jsonl
//! ```

mod history;
pub mod requests;
mod snapshot;
pub mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::Client;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{TestError, TestResult, connect, error};

const MANIFESTS: [&str; 2] = [
    include_str!("compare/valid_pods.yaml"),
    include_str!("compare/invalid_pods.yaml"),
];

const RECORD: &str = include_str!("compare/kube_apiserver.jsonl");

const PODS: &str = "/api/v1/namespaces/default/pods?dryRun=All&fieldValidation=Strict";

/// The name of the service account's volume is this prefix and a random suffix.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// The compared parts of a server's response to one manifest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodCreation {
    name: String,
    code: u16,
    /// The fields that an error names.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    error_fields: BTreeSet<String>,
    #[serde(skip_serializing_if = "Value::is_null")]
    qos_class: Value,
    /// Untyped, so that an empty field differs from an absent one, and none is dropped.
    #[serde(skip_serializing_if = "Value::is_null")]
    spec: Value,
    /// Shown with a difference, but not compared.
    #[serde(skip)]
    message: String,
}

/// Sends every manifest to a server.
///
/// # Errors
/// Fails if a request gets no valid response.
pub async fn create_all(client: &Client) -> TestResult<Vec<PodCreation>> {
    let mut all = Vec::new();
    for manifest in manifests()? {
        let body = manifest.to_string();
        let response = connect::send_body(client, "POST", PODS, "application/json", body).await?;
        let mut creation = PodCreation {
            name: name_of(&manifest).to_owned(),
            code: response.status.as_u16(),
            ..PodCreation::default()
        };
        if response.status.is_success() {
            let mut pod = response.json();
            creation.qos_class = pod["status"]["qosClass"].take();
            creation.spec = pod["spec"].take();
            remove_random_suffixes(&mut creation.spec);
        } else {
            let status: Status = serde_json::from_slice(&response.body)?;
            let causes = status.details.and_then(|details| details.causes);
            let fields = causes.into_iter().flatten().filter_map(|cause| cause.field);
            creation.error_fields = fields.collect();
            creation.message = status.message.unwrap_or_default();
        }
        all.push(creation);
    }
    Ok(all)
}

/// Returns the recorded responses of kube-apiserver.
///
/// # Errors
/// Fails if the record is malformed, or has other Pods than the manifests.
pub fn recorded() -> TestResult<Vec<PodCreation>> {
    let lines = RECORD.lines().map(serde_json::from_str);
    let record: Vec<PodCreation> = lines.collect::<Result<_, _>>()?;
    let names = record.iter().map(|creation| creation.name.as_str());
    error::ensure(names.eq(manifests()?.iter().map(name_of)), || {
        "the manifests have changed: run `stoa-e2e compare --peer KUBECONFIG --record FILE`".into()
    })?;
    Ok(record)
}

/// Formats responses as a record, one per line.
///
/// # Errors
/// Fails if one cannot be serialised.
pub fn to_record(creations: &[PodCreation]) -> TestResult<String> {
    let line = |creation| Ok(serde_json::to_string(creation)? + "\n");
    creations.iter().map(line).collect()
}

/// Returns a description of each Pod for which the responses differ.
#[must_use]
pub fn differences(stoa: &[PodCreation], peer: &[PodCreation]) -> Vec<String> {
    let describe = |(stoa, peer): (&PodCreation, &PodCreation)| {
        let lines = stoa.differences(peer);
        (!lines.is_empty()).then(|| format!("{}:\n  {}", stoa.name, lines.join("\n  ")))
    };
    stoa.iter().zip(peer).filter_map(describe).collect()
}

impl PodCreation {
    fn differences(&self, peer: &Self) -> Vec<String> {
        if self.code != peer.code {
            let line = |side, one: &Self| format!("{side}: {} {}", one.code, one.message);
            return vec![line("Stoa", self), line("peer", peer)];
        }
        differing_values(&self.values(), &peer.values())
    }

    /// Returns all compared values by path.
    fn values(&self) -> BTreeMap<String, String> {
        let errors = self.error_fields.iter();
        let mut values = errors
            .map(|field| (format!("error at {field}"), "reported".to_owned()))
            .collect();
        flatten("status.qosClass".to_owned(), &self.qos_class, &mut values);
        flatten("spec".to_owned(), &self.spec, &mut values);
        values
    }
}

/// Describes each path at which Stoa's value differs from the peer's.
fn differing_values(
    stoa: &BTreeMap<String, String>,
    peer: &BTreeMap<String, String>,
) -> Vec<String> {
    let paths: BTreeSet<&String> = stoa.keys().chain(peer.keys()).collect();
    let line = |path: &String| {
        let [stoa, peer] = [stoa, peer].map(|all| all.get(path).map_or("absent", String::as_str));
        (stoa != peer).then(|| format!("{path}: Stoa {stoa}, peer {peer}"))
    };
    paths.into_iter().filter_map(line).collect()
}

fn flatten(path: String, value: &Value, values: &mut BTreeMap<String, String>) {
    if let Some(fields) = value.as_object().filter(|fields| !fields.is_empty()) {
        for (name, field) in fields {
            flatten(format!("{path}.{name}"), field, values);
        }
    } else if let Some(entries) = value.as_array().filter(|entries| !entries.is_empty()) {
        for (index, entry) in entries.iter().enumerate() {
            flatten(format!("{path}[{index}]"), entry, values);
        }
    } else {
        values.insert(path, value.to_string());
    }
}

fn remove_random_suffixes(value: &mut Value) {
    match value {
        Value::String(text) if text.starts_with(TOKEN_VOLUME) => text.truncate(TOKEN_VOLUME.len()),
        Value::Array(entries) => entries.iter_mut().for_each(remove_random_suffixes),
        Value::Object(fields) => fields.values_mut().for_each(remove_random_suffixes),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn manifests() -> TestResult<Vec<Value>> {
    // Each file starts with a comment.
    let documents = MANIFESTS
        .iter()
        .flat_map(|file| file.split("\n---\n").skip(1));
    let parse = |document: &str| {
        stoa_manifests::decode::parse_value(document.as_bytes())
            .map_err(|problem| TestError::new(format!("{}:\n{document}", problem.message)))
    };
    documents.map(parse).collect()
}

fn name_of(manifest: &Value) -> &str {
    manifest["metadata"]["name"].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kube_apiserver_rejected_exactly_the_invalid_pods() -> TestResult<()> {
        for creation in recorded()? {
            let is_invalid = creation.name.starts_with("bad-");
            assert_eq!(creation.code != 201, is_invalid, "{}", creation.name);
        }
        Ok(())
    }

    #[test]
    fn a_difference_names_its_path() -> TestResult<()> {
        let stoa: Vec<PodCreation> = serde_json::from_value(json!([
            {"name": "a", "code": 201, "spec": {"containers": [{"name": "c"}]}},
            {"name": "b", "code": 422, "errorFields": ["spec.x", "spec.y"]},
        ]))?;
        let peer: Vec<PodCreation> = serde_json::from_value(json!([
            {"name": "a", "code": 201, "spec": {"containers": [{"name": "c", "resources": {}}]}},
            {"name": "b", "code": 422, "errorFields": ["spec.x"]},
        ]))?;
        let expected = [
            "a:\n  spec.containers[0].resources: Stoa absent, peer {}",
            "b:\n  error at spec.y: Stoa reported, peer absent",
        ];
        assert_eq!(differences(&stoa, &peer), expected);
        assert_eq!(differences(&peer, &peer), [""; 0]);
        Ok(())
    }
}
