//! `stoa run --nodes`: a gang with one Pod on each of several hosts, whose members know each other.

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use stoa_manifests::kinds::PodGang;
use stoa_manifests::workload::{JOB_NAME_LABEL, PEERS_ANNOTATION};

use crate::ambient;
use crate::cluster::decode;
use crate::command::job_script::variables;
use crate::exit::{CliError, CliResult};

/// Leaves space in a hostname for a rank.
const NAME_MAX: usize = 59;

/// Turns an array of one index for each host into the gang.
pub(super) fn make_gang(job: &mut Job) -> CliResult {
    // The Pods' names for each other contain the Job's, so the server cannot generate it.
    if let Some(prefix) = job.metadata.generate_name.take() {
        job.metadata.name = Some(format!("{prefix}{:06x}", ambient::random() & 0xff_ffff));
    }
    let name = job.metadata.name.clone().unwrap_or_default();
    if name.len() > NAME_MAX
        || name.contains('.')
        || !name.starts_with(|c: char| c.is_ascii_lowercase())
    {
        let error = CliError::usage(format!("with --nodes, {name:?} cannot be the name"));
        return Err(error.hint(format!(
            "start it with a letter, and use no dot and at most {NAME_MAX} characters"
        )));
    }
    let annotations = job.metadata.annotations.get_or_insert_default();
    annotations.insert(PodGang::JOB_ANNOTATION.to_owned(), "true".to_owned());

    let spec = job.spec.get_or_insert_default();
    // A failure stops all members, and a retry starts all.
    spec.backoff_limit = spec.backoff_limit_per_index.take();
    let annotations = spec
        .template
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default();
    annotations.insert(PEERS_ANNOTATION.to_owned(), "true".to_owned());
    let pod = spec.template.spec.get_or_insert_default();
    let apart = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {JOB_NAME_LABEL: name}}});
    pod.affinity = decode(
        &json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}}),
    )?;
    pod.subdomain = Some(name);
    for env in pod
        .containers
        .iter_mut()
        .filter_map(|container| container.env.as_mut())
    {
        env.retain(|variable| variable.name != variables::INDEX);
    }
    Ok(())
}

/// Returns the headless Service that gives the members names, if they are not on their hosts' network.
pub(super) fn service(job: &Value) -> Value {
    let metadata = &job["metadata"];
    let mut service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": metadata["name"]},
        "spec": {"clusterIP": "None", "publishNotReadyAddresses": true, "selector": {JOB_NAME_LABEL: metadata["name"]}},
    });
    if let Some(uid) = metadata.get("uid") {
        let owner =
            json!({"apiVersion": "batch/v1", "kind": "Job", "name": metadata["name"], "uid": uid});
        service["metadata"]["ownerReferences"] = json!([owner]);
    }
    service
}
