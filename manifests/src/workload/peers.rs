//! A Job whose Pods are the members of one computation on several hosts: each learns its rank and its peers.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::kinds::Task;
use crate::ports::uses_host_network;
use crate::resources::GPUS;

/// The annotation in the Pod template of such a Job. Its value is `true` or `false`.
pub const PEERS_ANNOTATION: &str = "stoa.dev/peers";

/// Below the node ports and the kernel's ephemeral ports.
const MASTER_PORTS: std::ops::Range<u32> = 15_000..25_000;

const RANK: [&str; 5] = [
    "RANK",
    "NODE_RANK",
    "PET_NODE_RANK",
    "SLURM_NODEID",
    "SLURM_PROCID",
];
const SIZE: [&str; 7] = [
    "WORLD_SIZE",
    "PET_NNODES",
    "SLURM_NNODES",
    "SLURM_JOB_NUM_NODES",
    "SLURM_NTASKS",
    "SLURM_NPROCS",
    "NNODES",
];
const PEERS: [&str; 3] = ["STOA_PEERS", "SLURM_JOB_NODELIST", "SLURM_NODELIST"];
const MASTER_ADDRESS: [&str; 2] = ["MASTER_ADDR", "PET_MASTER_ADDR"];
const MASTER_PORT: [&str; 2] = ["MASTER_PORT", "PET_MASTER_PORT"];
const ZERO: [&str; 2] = ["LOCAL_RANK", "SLURM_LOCALID"];
const ONE: [&str; 2] = ["SLURM_NTASKS_PER_NODE", "SLURM_TASKS_PER_NODE"];

/// Whether a Pod, or the Pods of a template, have peers.
#[must_use]
pub fn pod_has_peers(pod: &ObjectMeta) -> bool {
    let annotations = pod.annotations.as_ref();
    annotations
        .and_then(|all| all.get(PEERS_ANNOTATION))
        .is_some_and(|value| value == "true")
}

/// Whether the Job's Pods have peers.
#[must_use]
pub fn job_has_peers(job: &Job) -> bool {
    let template = job
        .spec
        .as_ref()
        .and_then(|spec| spec.template.metadata.as_ref());
    template.is_some_and(pod_has_peers)
}

/// Returns the names of the variables that every member gets.
pub fn peer_variable_names() -> impl Iterator<Item = &'static str> {
    [
        &RANK[..],
        &SIZE,
        &PEERS,
        &MASTER_ADDRESS,
        &MASTER_PORT,
        &ZERO,
        &ONE,
    ]
    .into_iter()
    .flatten()
    .copied()
}

/// Returns the variables of a bound member, and none for any other task.
///
/// # Errors
/// The names of its peers are not known.
pub fn peer_variables(task: &Task) -> Result<BTreeMap<String, String>, &'static str> {
    let pod = task.spec.pod.as_deref();
    let Some((rank, gang)) = pod.and_then(|pod| Some((pod.rank?, pod.gang.as_ref()?))) else {
        return Ok(BTreeMap::new());
    };
    let peers = peer_names(task, rank, gang.size)?;
    // Several Jobs may have their first member on one host. The gang's name is its Job's uid.
    let hash = gang.name.bytes().fold(0_u32, |sum, byte| {
        sum.wrapping_mul(31).wrapping_add(byte.into())
    });
    let port = MASTER_PORTS.start + hash % (MASTER_PORTS.end - MASTER_PORTS.start);
    let gpus = task.spec.extended_resources().remove(GPUS);
    let values: [(&[&str], String); 9] = [
        (&RANK, rank.to_string()),
        (&SIZE, gang.size.to_string()),
        (&PEERS, peers.join(",")),
        (&MASTER_ADDRESS, peers.first().cloned().unwrap_or_default()),
        (&MASTER_PORT, port.to_string()),
        (&ZERO, "0".to_owned()),
        (&ONE, "1".to_owned()),
        (&["PET_NPROC_PER_NODE"], gpus.unwrap_or(1).to_string()),
        (&["STOA_JOB_UID"], gang.name.clone()),
    ];
    let pairs = values
        .iter()
        .flat_map(|(names, value)| names.iter().map(|name| ((*name).to_owned(), value.clone())));
    Ok(pairs.collect())
}

fn peer_names(task: &Task, rank: u32, size: u32) -> Result<Vec<String>, &'static str> {
    if uses_host_network(&task.spec) {
        let run = task
            .status
            .as_ref()
            .and_then(|status| status.process.as_ref());
        let hosts = run
            .map(|run| run.peers.clone())
            .filter(|hosts| hosts.len() == size as usize);
        return hosts.ok_or("the hosts of its peers are unknown: on the host's network, stoa.dev/peers needs the built-in scheduler");
    }
    let own = task
        .spec
        .pod
        .as_ref()
        .and_then(|pod| pod.fqdn.as_ref()?.split_once('.'));
    let (job, domain) = own
        .and_then(|(host, domain)| Some((host.strip_suffix(&format!("-{rank}"))?, domain)))
        .ok_or(
            "its peers have no names: set spec.subdomain to a headless Service that selects them",
        )?;
    Ok((0..size)
        .map(|rank| format!("{job}-{rank}.{domain}"))
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_member_gets_the_names_at_which_its_peers_are_reached() {
        let fqdn = "train-1.train.lab.svc.cluster.local";
        for (mode, fqdn, hosts, expected) in [
            ("Host", None, &["h1", "h2"][..], Some("h1")),
            ("Host", Some(fqdn), &[], None),
            (
                "Bridge",
                Some(fqdn),
                &["h1", "h2"],
                Some("train-0.train.lab.svc.cluster.local"),
            ),
            ("Bridge", None, &["h1", "h2"], None),
        ] {
            let pod =
                json!({"uid": "u", "rank": 1, "fqdn": fqdn, "gang": {"name": "j", "size": 2}});
            let task = json!({
                "metadata": {}, "status": {"state": "Staging", "process": {"peers": hosts}},
                "spec": {"command": ["a"], "network": {"mode": mode}, "pod": pod},
            });
            let found = peer_variables(&serde_json::from_value(task).unwrap()).ok();
            assert_eq!(
                found.as_ref().map(|all| &*all["MASTER_ADDR"]),
                expected,
                "{mode}"
            );
            assert!(
                found
                    .iter()
                    .all(|all| peer_variable_names().all(|name| all.contains_key(name)))
            );
        }
    }
}
