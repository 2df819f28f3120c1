//! A command of B searches its host for the marker that a command of A has put in its files, variables,
//! arguments, shared memory, queues, keys and sockets.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};

use super::{A, B, MARKER};

const PROGRAM: &str = include_str!("host_search.pl");

const NOTHING: &str = "found: \n";

/// A host may lack `/run/lock`, and a container may forbid keyrings.
const PLACES: [&str; 13] = [
    "/dev/shm",
    "/tmp",
    "/var/tmp",
    "POSIX queue",
    "System V memory",
    "System V queue",
    "abstract socket",
    "arguments",
    "files through /proc",
    "sandbox",
    "socket file",
    "socket names",
    "variables",
];

#[test]
#[ignore = "system tier: needs root"]
fn a_tenants_command_finds_nothing_of_another_on_the_host() {
    host::run_isolated(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(config).await?;
        for tenant in [A, B] {
            let create = ["create", "tenant", tenant, "--user", "ann"];
            cluster.stoa(&create).await?.ok()?;
        }
        Box::pin(search_from_another_tenant(&cluster)).await?;
        Box::pin(search_for_a_submitters_variable(&cluster)).await?;
        Box::pin(recreate_the_namespace(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

async fn search_from_another_tenant(cluster: &TestCluster) -> TestResult<()> {
    let id = std::process::id().to_string();
    let plant = ["perl", "-e", PROGRAM, "plant", MARKER, &id];
    let line = format!("run plant -d -e SECRET={MARKER}");
    stoa(cluster, A, &line, &plant).await?;
    wait_for_log(cluster, A, "plant", "planted").await?;

    let found = search(cluster, A, "exec plant", MARKER).await?;
    for place in PLACES {
        assert!(found.contains(&format!(" {place}")), "{place}: {found}");
    }
    assert_eq!(search(cluster, B, "run task", MARKER).await?, NOTHING);
    search(cluster, B, "run array --array=1-2", MARKER).await?;
    assert_eq!(stoa(cluster, B, "logs array_2", &[]).await?, NOTHING);
    Ok(())
}

/// The commands of one tenant have one uid.
async fn search_for_a_submitters_variable(cluster: &TestCluster) -> TestResult<()> {
    let secret = "marker-of-ann";
    let script = cluster.root().join("job.sh");
    fs::write(script, "#!/bin/sh\necho started\nexec sleep 1000\n")?;
    let line = format!("run job -d --script job.sh --sandbox --export=TOKEN={secret}");
    stoa(cluster, B, &line, &[]).await?;
    wait_for_log(cluster, B, "job", "started").await?;

    let found = search(cluster, B, "exec job", secret).await?;
    assert_eq!(found, "found: variables\n");
    assert_eq!(search(cluster, B, "run peer", secret).await?, NOTHING);
    Ok(())
}

/// A directory of the host is the one place where a deleted tenant can leave a file.
async fn recreate_the_namespace(cluster: &TestCluster) -> TestResult<()> {
    let dir = tempfile::tempdir_in("/tmp")?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o1777))?;
    let line = format!("run -w {}", dir.path().display());
    stoa(cluster, A, &line, &["install", "-m600", "/dev/null", "old"]).await?;

    for kind in ["namespace", "resourcepool"] {
        cluster.stoa(&["delete", kind, A]).await?.ok()?;
    }
    let create = ["create", "tenant", A, "--user", "ann"];
    cluster.stoa(&create).await?.ok()?;
    stoa(cluster, A, &line, &["sh", "-c", "! cat old && touch new"]).await?;
    let owner = |name: &str| fs::metadata(dir.path().join(name)).map(|file| file.uid());
    assert_ne!(owner("old")?, owner("new")?);
    Ok(())
}

async fn search(
    cluster: &TestCluster,
    tenant: &str,
    line: &str,
    marker: &str,
) -> TestResult<String> {
    let reversed: String = marker.chars().rev().collect();
    let id = std::process::id().to_string();
    let command = ["perl", "-e", PROGRAM, "search", &reversed, &id];
    stoa(cluster, tenant, line, &command).await
}

async fn stoa(
    cluster: &TestCluster,
    tenant: &str,
    line: &str,
    command: &[&str],
) -> TestResult<String> {
    let mut args = vec!["--as=ann", "--namespace", tenant];
    args.extend(line.split(' '));
    if !command.is_empty() {
        args.push("--");
        args.extend(command);
    }
    cluster.stoa(&args).await?.ok()
}

async fn wait_for_log(
    cluster: &TestCluster,
    tenant: &str,
    task: &str,
    text: &str,
) -> TestResult<()> {
    wait::until(text, Duration::from_secs(60), async || {
        let log = stoa(cluster, tenant, &format!("logs {task}"), &[]).await?;
        error::ensure(log.contains(text), || log.clone())
    })
    .await
}
