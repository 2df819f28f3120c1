//! What the servers keep because hosts come and go: loaded images, and the ends of logs.

use super::*;

fn provision_local(cluster: &TestCluster) -> TestResult<TestProcess> {
    let start = local_host(cluster, "start")?;
    let stop = local_host(cluster, "stop")?;
    provision(cluster, "g", &["--start", &start, "--stop", &stop])
}

/// Loads a small image as `app:1`, and returns what that prints.
pub(super) async fn load_image(cluster: &TestCluster) -> TestResult<String> {
    // The padding gives the archive several chunks.
    let script = r#"cd "$0" && "$1"/e2e/images/image.sh image && head -c 5M /dev/zero >image/padding &&
        tar -C image -c . | "$2" image load --name app:1 -"#;
    let paths = [
        cluster.root().to_owned(),
        host::repository_root(),
        host::stoa_binary()?,
    ];
    let [root, repository, stoa] = paths.map(|path| path.display().to_string());
    let args = ["-c", script, &root, &repository, &stoa];
    cluster.run_tool(Path::new("sh"), &args, "").await?.ok()
}

#[test]
fn the_end_of_a_log_outlives_its_host_and_the_leader() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
        apply(&cluster, &group("g", "max: 1")).await?;
        let _provisioner = provision_local(&cluster)?;
        apply(&cluster, &pod("lines", "seq 100000", "")).await?;
        apply(&cluster, &pod("line", "seq -s, 100000", "")).await?;
        stoa(&cluster, "run task -- echo done").await?;
        for name in ["lines", "line"] {
            prints(&cluster, &format!("get pod/{name}"), "Completed").await?;
        }
        prints(&cluster, "get agents -o jsonpath=<{.items}>", "<[]>").await?;
        stoa(&cluster, "secrets rotate").await?;
        stoa(&cluster, "snapshot save all.stoa").await?;
        let snapshot = std::fs::read(cluster.root().join("all.stoa"))?;
        let snapshot = String::from_utf8_lossy(&snapshot);
        assert!(snapshot.contains("/log-tails/") && !snapshot.contains(r#""lines":"#));
        let leader = cluster.leader().await?;
        cluster.kill(&leader).await?;

        assert_eq!(prints(&cluster, "logs task/task", "done").await?, "done\n");
        assert_eq!(stoa(&cluster, "logs lines --tail=1").await?, "100000\n");
        let end = cluster.stoa(&["logs", "line"]).await?;
        assert_eq!(end.code, Some(1));
        assert!(end.stderr.contains("keep only its end"), "{}", end.stderr);
        let line = end.stdout;
        assert!(line.ends_with(",100000\n") && (16_000..16_384).contains(&line.len()));
        assert!(
            !stoa(&cluster, "get pods,tasks -o json")
                .await?
                .contains(",99999")
        );
        cluster.finish();
        Ok(())
    });
}

#[test]
#[ignore = "system tier: needs root, busybox"]
fn as_root_an_image_that_was_loaded_without_agents_reaches_a_new_host() {
    host::run_isolated(async || {
        let cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
        assert!(
            load_image(&cluster)
                .await?
                .contains("app:1 kept for agents")
        );
        prints(&cluster, "image list", "<none>").await?;
        for server in cluster.server_names() {
            let dir = cluster.data_dir(&server).join("image-archives");
            wait::until("a copy on each server", TIMEOUT, async || {
                let mut archives = std::fs::read_dir(&dir)?.flatten();
                error::ensure(archives.any(|it| it.path().join("2").exists()), String::new)
            })
            .await?;
        }
        apply(&cluster, &group("g", "max: 1")).await?;
        let _provisioner = provision_local(&cluster)?;
        let output = stoa(&cluster, "run --image app:1 -- echo hello").await?;
        assert_eq!(output, "hello\n");
        prints(&cluster, "get agents -o jsonpath=<{.items}>", "<[]>").await?;
        prints(&cluster, "image remove app:1", "removed from the servers").await?;
        assert_eq!(stoa(&cluster, "image list").await?, "");
        cluster.finish();
        Ok(())
    });
}

/// Loads an image as `app:1`, whose working directory is `/VERSION`. Returns what that prints, also
/// if it fails for one agent.
async fn load_version(cluster: &TestCluster, version: &str) -> TestResult<String> {
    let script = r#"cd "$0" && IMAGE_CONFIG="\"WorkingDir\": \"/$3\"" "$1"/e2e/images/image.sh "$3" &&
        tar -C "$3" -c . | "$2" image load --name app:1 - || true"#;
    let paths = [
        cluster.root().to_owned(),
        host::repository_root(),
        host::stoa_binary()?,
    ];
    let [root, repository, stoa] = paths.map(|path| path.display().to_string());
    let args = ["-c", script, &root, &repository, &stoa, version];
    cluster.run_tool(Path::new("sh"), &args, "").await?.ok()
}

#[test]
#[ignore = "system tier: needs root, busybox"]
fn as_root_an_agent_catches_up_with_the_loads_and_removals_that_it_has_missed() {
    const POD: &str =
        "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {nodeName: a2, hostNetwork: true,
        restartPolicy: Never, containers: [{name: c, image: 'app:1', command: [sh, -c, pwd]}]}}";
    host::run_isolated(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 2)).await?;
        let loaded = load_version(&cluster, "old").await?;
        assert!(loaded.contains("loaded on a1, a2"), "{loaded}");

        cluster.kill("a2").await?;
        let loaded = load_version(&cluster, "new").await?;
        assert!(loaded.contains("loaded on a1\n"), "{loaded}");
        apply(&cluster, POD).await?;
        cluster.restart("a2")?;
        assert_eq!(prints(&cluster, "logs p", "/").await?, "/new\n");

        cluster.kill("a2").await?;
        let _fails_for_a2 = stoa(&cluster, "image remove app:1").await;
        cluster.restart("a2")?;
        wait::until("the removal", TIMEOUT, async || {
            let images = stoa(&cluster, "image list --agent a2").await?;
            error::ensure(images.is_empty(), || images.clone())
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}
