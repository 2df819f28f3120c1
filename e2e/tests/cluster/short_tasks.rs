//! A tenant's short Tasks take over each other's networks, and find nothing in them.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

const TASKS: usize = 8;

/// Prints the task's host name, and the packets that its interfaces have sent.
const INSPECT: &str = "read -r name </etc/hostname; echo $name; \
    set -- `grep lo: /proc/net/dev`; lo=${11}; set -- `grep eth0: /proc/net/dev`; echo $lo ${11}";

/// Runs tasks one after another, and returns how many different addresses they had.
async fn count_addresses(
    cluster: &TestCluster,
    prefix: &str,
    command: &str,
    labels: fn(usize) -> Value,
) -> TestResult<usize> {
    let names: Vec<_> = (0..TASKS)
        .map(|index| format!("{prefix}-{index}"))
        .collect();
    let documents = names.iter().enumerate().map(|(index, name)| {
        let metadata = json!({"name": name, "labels": labels(index)});
        let spec = json!({
            "framework": "default",
            "command": ["bash", "-c", format!("{INSPECT}; {command}")],
            "resources": {"cpus": "1", "mem": "32Mi"},
        });
        json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": metadata, "spec": spec})
            .to_string()
    });
    let manifest = documents.collect::<Vec<_>>().join("\n---\n");
    let apply = ["apply", "--as=ann", "-n", "lab", "--wait", "-f", "-"];
    cluster.stoa_with_stdin(&apply, &manifest).await?.ok()?;

    let mut addresses = BTreeSet::new();
    for name in &names {
        let log = cluster
            .stoa(&["logs", "-n", "lab", &format!("task/{name}")])
            .await?
            .ok()?;
        assert_eq!(log, format!("{name}\n0 0\n"));
        let get = [
            "get",
            "task",
            name,
            "-n",
            "lab",
            "-o",
            "jsonpath={.status.address}",
        ];
        addresses.insert(cluster.stoa(&get).await?.ok()?);
    }
    Ok(addresses.len())
}

#[test]
#[ignore = "system tier: needs root"]
fn only_an_unused_network_goes_to_the_next_task_with_the_same_labels() {
    host::run_isolated(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=1.1;mem=1Gi;disk=16Gi");
        let cluster = TestCluster::start(config).await?;
        cluster
            .stoa(&["create", "tenant", "lab", "--user=ann"])
            .await?
            .ok()?;
        // A running task keeps the bridge. A new bridge would lease its first address again.
        let keeper = "run --as=ann -n lab -d --cpus=0.1 --mem=32Mi -- sleep 600";
        cluster
            .stoa(&Vec::from_iter(keeper.split(' ')))
            .await?
            .ok()?;
        let alike = |_| json!({"app": "a"});
        let unlike = |index: usize| json!({"app": index.to_string()});
        let send = "echo >/dev/udp/127.0.0.1/9";

        assert!(count_addresses(&cluster, "quiet", "true", alike).await? < TASKS);
        assert_eq!(
            count_addresses(&cluster, "sender", send, alike).await?,
            TASKS
        );
        assert_eq!(
            count_addresses(&cluster, "other", "true", unlike).await?,
            TASKS
        );
        cluster.finish();
        Ok(())
    });
}
