//! A tenant backs up its namespace, and gets its replicas back with their data: after the namespace
//! was deleted, after a host was lost, and after a mistake.

use std::fs;
use std::time::Duration;

use kube::api::PostParams;
use serde_json::json;
use stoa_harness::command::CommandOutput;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};
use stoa_manifests::wire::ArchivedImage;

const TIMEOUT: Duration = Duration::from_secs(90);
const DATABASE: &str = include_str!("namespace_backup.yaml");
const CREATE_TENANT: &str = "create tenant shop --user ann --security-level privileged";

/// An agent without root takes no snapshots. The replicas write only when they start.
const CREATE: &str = "backup create --key-file key --allow-inconsistent";
const RESTORE: &str = "backup restore --key-file key";

#[test]
fn a_tenant_gets_its_replicas_back_with_their_data() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 3).resources("cpus=4;mem=4Gi;disk=16Gi");
        let mut cluster = TestCluster::start(config).await?;
        Box::pin(install(&cluster)).await?;
        Box::pin(back_up(&cluster)).await?;
        Box::pin(restore_deleted_namespace(&cluster)).await?;
        Box::pin(restore_idle_replicas(&cluster)).await?;

        let agent = tenant(&cluster, "get pod db-0 -o jsonpath={.spec.nodeName}").await?;
        cluster.kill(&agent).await?;
        run(&cluster, &format!("delete agent {agent}"))
            .await?
            .ok()?;
        tenant(&cluster, &format!("{RESTORE} first --data-only")).await?;
        wait_for_starts(&cluster, ["xx", "xxx"]).await?;
        Box::pin(report_wrong_data(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_backup_overwrites_and_is_whole_or_fails() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 2).resources("cpus=4;mem=4Gi;disk=16Gi");
        let mut cluster = TestCluster::start(config).await?;
        Box::pin(install(&cluster)).await?;
        tenant(
            &cluster,
            "create configmap settings --from-literal mode=old",
        )
        .await?;
        Box::pin(back_up(&cluster)).await?;
        Box::pin(go_back(&cluster)).await?;
        Box::pin(save_batch_work(&cluster)).await?;
        Box::pin(report_unreadable_kind(&cluster)).await?;
        Box::pin(report_unreadable_image(&cluster)).await?;

        // No Pod of the second replica is created while the first waits.
        let agent = tenant(&cluster, "get pod db-0 -o jsonpath={.spec.nodeName}").await?;
        cluster.kill(&agent).await?;
        fails(
            &cluster,
            &format!("{CREATE} part -n shop"),
            "lacks: the files of claim data-db-0",
        )
        .await?;
        fails(&cluster, "backup verify part --key-file key", "data-db-0").await?;
        cluster.restart(&agent)?;
        Box::pin(restore_part(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn as_root_a_rehearsal_has_no_pod_on_its_hosts_network() {
    host::run_isolated(async || {
        let config = ClusterConfig::new(1, 2).resources("cpus=4;mem=4Gi;disk=16Gi");
        let cluster = TestCluster::start(config).await?;
        Box::pin(install(&cluster)).await?;
        Box::pin(back_up(&cluster)).await?;
        Box::pin(rehearse(&cluster)).await?;
        Box::pin(refuse_open_namespaces(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

/// The items of unfinished work come back under their sender's name, and ended runs are saved as files.
async fn save_batch_work(cluster: &TestCluster) -> TestResult<()> {
    fs::write(cluster.root().join("items"), "600\n")?;
    tenant(cluster, "run done -- touch of-task").await?;
    tenant(cluster, "run sweep --array=1-2 -- touch of-index").await?;
    tenant(cluster, "run waits -d --each items -- sleep {}").await?;
    let script =
        "touch of-running; case $JOB_COMPLETION_INDEX in 2) exit 1;; 3) exec sleep 600;; esac";
    let words = "run mixed -d --array=1-3 -n shop --as ann -- sh -c".split(' ');
    let words = Vec::from_iter(words.chain([script]));
    Box::pin(cluster.stoa(&words)).await?.ok()?;
    wait::until("two indexes have ended", TIMEOUT, async || {
        let ended = "get job mixed -o jsonpath={.status.completedIndexes},{.status.failedIndexes}";
        let ended = tenant(cluster, ended).await?;
        error::ensure(ended == "1,2", || ended.clone())
    })
    .await?;
    tenant(cluster, &format!("{CREATE} batch")).await?;
    let verify = "backup verify batch --key-file key";
    run(cluster, verify).await?.ok()?;
    let mut results = String::new();
    for file in fs::read_dir(cluster.root().join("batch/results"))? {
        results += &String::from_utf8_lossy(&fs::read(file?.path())?);
    }
    for part in [
        "./of-task",
        "2/of-index",
        "1/of-running",
        "2/of-running",
        r#"{"output":{"index":2"#,
    ] {
        assert!(results.contains(part), "{part}");
    }

    fails(cluster, "delete upload --all -n shop", "has not ended").await?;
    tenant(cluster, "delete task/done job/sweep job/waits job/mixed").await?;
    tenant(cluster, "delete upload --all").await?;
    let restore = format!("{RESTORE} batch --exclude jobs/mixed");
    run(cluster, &restore).await?.ok()?;
    let restored = "get uploads,jobs -o jsonpath={..spec.user},{..managedBy}";
    assert_eq!(tenant(cluster, restored).await?, "ann,stoa.dev/array");
    tenant(cluster, "delete job/waits").await.map(drop)
}

/// A kind that the tenant may not list counts only if the namespace has such an object.
async fn report_unreadable_kind(cluster: &TestCluster) -> TestResult<()> {
    let definition = "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: queues.example.com}, \
        spec: {group: example.com, scope: Namespaced, names: {kind: Queue, plural: queues}, \
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";
    let queue = "{apiVersion: example.com/v1, kind: Queue, metadata: {name: q, namespace: shop}}";
    fs::write(cluster.root().join("definition.yaml"), definition)?;
    fs::write(cluster.root().join("queue.yaml"), queue)?;
    run(cluster, "apply -f definition.yaml").await?.ok()?;
    run(
        cluster,
        "wait crd/queues.example.com --for condition=Established",
    )
    .await?
    .ok()?;
    tenant(cluster, &format!("{CREATE} unused")).await?;

    run(cluster, "apply -f queue.yaml").await?.ok()?;
    let create = format!("{CREATE} used -n shop --as ann");
    fails(cluster, &create, "lacks: queues").await?;
    fails(cluster, &format!("{RESTORE} used"), "not restored: queues").await?;
    tenant(cluster, &format!("{RESTORE} used --exclude queues")).await?;
    tenant(cluster, &format!("{CREATE} used --exclude queues")).await?;
    run(cluster, "delete -f queue.yaml").await?.ok().map(drop)
}

/// A restore misses an image that the tenant could not save only if the cluster lacks it too.
async fn report_unreadable_image(cluster: &TestCluster) -> TestResult<()> {
    let client = cluster.client("s1").await?;
    let images = kube::core::Request::new(ArchivedImage::PATH);
    let name = "docker.io/library/app:1";
    let image = json!({"name": name, "archive": "0".repeat(32), "sizeBytes": 1, "loadedAt": "2026-01-01T00:00:00Z"});
    let body = json!({"items": [image]}).to_string().into_bytes();
    let load = images.create(&PostParams::default(), body);
    client.request_text(load.unwrap()).await?;
    let idle = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: idle}, spec: {replicas: 0, selector: {matchLabels: {a: c}}, \
        template: {metadata: {labels: {a: c}}, spec: {containers: [{name: a, image: 'app:1'}]}}}}";
    apply(cluster, idle).await?;
    let create = format!("{CREATE} image -n shop --as ann");
    fails(cluster, &create, "may not read imagearchives").await?;
    let restore = format!("{RESTORE} image --as ann");
    run(cluster, &restore).await?.ok()?;

    // The servers know the name, but have no archive.
    fails(
        cluster,
        &format!("{RESTORE} image"),
        "not restored: images/",
    )
    .await?;
    tenant(cluster, "delete deployment idle").await.map(drop)
}

async fn go_back(cluster: &TestCluster) -> TestResult<()> {
    tenant(cluster, "rollout restart sts/db").await?;
    tenant(cluster, "rollout status sts/db").await?;
    wait_for_starts(cluster, ["xx", "xx"]).await?;
    tenant(cluster, "delete pod db-0").await?;
    tenant(
        cluster,
        r#"patch configmap settings --type merge -p {"data":{"mode":"new"},"immutable":true}"#,
    )
    .await?;
    tenant(cluster, "create configmap newer").await?;
    wait_for_starts(cluster, ["xxx", "xx"]).await?;
    let unchanged = run(cluster, &format!("{RESTORE} first --as ann")).await?;
    assert!(unchanged.stderr.contains("--overwrite"), "{unchanged:?}");

    let overwrite = format!("{RESTORE} first --overwrite");
    Box::pin(add_users_of_a_claim(cluster, &overwrite)).await?;
    fails(cluster, &overwrite, "nothing was changed").await?;
    wait_for_starts(cluster, ["xxx", "xx"]).await?;
    let plan = tenant(cluster, &format!("{overwrite} --yes")).await?;
    assert!(
        plan.contains("replace ALL FILES of claim data-db-1"),
        "{plan}"
    );
    wait_for_starts(cluster, ["xx", "xx"]).await?;
    let selector = "get daemonset shipper -o jsonpath={..nodeSelector.*}";
    assert_eq!(tenant(cluster, selector).await?, "");
    tenant(cluster, "delete daemonset shipper").await?;
    tenant(cluster, &format!("{overwrite} --yes --data-only")).await?;
    wait_for_starts(cluster, ["xx", "xx"]).await?;
    let settings = "get configmap settings newer -o jsonpath={..mode}";
    assert_eq!(tenant(cluster, settings).await?, "old");
    // This conflicts unless the field manager is the one from before the backup.
    apply(
        cluster,
        &DATABASE
            .replace("Seconds: 1", "Seconds: 2")
            .replace("replicas: 2", "replicas: 0"),
    )
    .await?;
    apply(cluster, DATABASE).await?;
    tenant(cluster, "rollout status sts/db").await.map(drop)
}

/// Checks that a Pod that would not come back is refused. Leaves a DaemonSet that has to be stopped.
async fn add_users_of_a_claim(cluster: &TestCluster, overwrite: &str) -> TestResult<()> {
    let spec = "{runtimeClassName: process, terminationGracePeriodSeconds: 1, containers: [{name: a, command: [sleep, '999']}], \
        volumes: [{name: data, persistentVolumeClaim: {claimName: data-db-0}}]}";
    let pod = format!("{{apiVersion: v1, kind: Pod, metadata: {{name: bare}}, spec: {spec}}}");
    apply(cluster, &pod).await?;
    let refusal = "pods/bare uses a claim, and this restore would not create it again";
    fails(cluster, &format!("{overwrite} --yes"), refusal).await?;
    tenant(cluster, "delete pod bare").await?;

    let daemon_set = format!(
        "{{apiVersion: apps/v1, kind: DaemonSet, metadata: {{name: shipper}}, spec: {{selector: \
         {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: {{a: b}}}}, spec: {spec}}}}}}}"
    );
    apply(cluster, &daemon_set).await
}

async fn rehearse(cluster: &TestCluster) -> TestResult<()> {
    let objects = "get sts,pvc,configmap -o jsonpath={..uid},{..generation}";
    let original = tenant(cluster, objects).await?;
    for _ in 0..2 {
        run(cluster, &format!("{RESTORE} first --into copy"))
            .await?
            .ok()?;
    }
    wait_for_starts_in(cluster, "copy", ["xx", "xx"]).await?;
    assert_eq!(tenant(cluster, objects).await?, original);
    let network = "get task db-0 -n copy -o jsonpath={.spec.network.mode}";
    assert_eq!(run(cluster, network).await?.ok()?.trim(), "Bridge");
    let egress = "get networkpolicy stoa-rehearsal -n copy -o jsonpath={..ipBlock}";
    assert_eq!(run(cluster, egress).await?.ok()?.trim(), "");
    let wider = format!("{RESTORE} first --into copy --allow-api");
    fails(cluster, &wider, "with other rules").await?;

    run(cluster, "delete namespace copy").await?.ok()?;
    run(cluster, "wait resourcepool/copy --for delete")
        .await?
        .ok()?;
    run(cluster, "create tenant empty --user ann").await?.ok()?;
    let own = format!("{RESTORE} first --into empty --as ann");
    run(cluster, &own).await?.ok()?;
    wait_for_starts_in(cluster, "empty", ["xx", "xx"]).await
}

async fn refuse_open_namespaces(cluster: &TestCluster) -> TestResult<()> {
    for line in [
        "create namespace open",
        "create tenant lab --user ann --colleagues",
        "create tenant other --user ann",
        "create configmap used -n other",
    ] {
        run(cluster, line).await?.ok()?;
    }
    for (namespace, refusal) in [
        ("shop", "own namespace"),
        ("default", "belongs to"),
        ("open", "does not enforce"),
        ("lab", "has the annotation"),
        ("other", "has configmaps/used"),
    ] {
        let restore = format!("{RESTORE} first --into {namespace}");
        fails(cluster, &restore, refusal).await?;
    }
    Ok(())
}

async fn restore_part(cluster: &TestCluster) -> TestResult<()> {
    run(cluster, "delete namespace shop").await?.ok()?;
    run(cluster, "delete resourcepool shop").await?.ok()?;
    fails(
        cluster,
        &format!("{RESTORE} part"),
        "stoa create tenant shop --user ann",
    )
    .await?;
    fails(cluster, "get namespace shop", "not found").await?;

    run(cluster, CREATE_TENANT).await?.ok()?;
    fails(
        cluster,
        &format!("{RESTORE} part"),
        "does not have the files of claim data-db-0",
    )
    .await?;
    let waits = "get pvc -o jsonpath={..annotations.stoa\\.dev/awaits-import}";
    assert_eq!(
        tenant(cluster, waits).await?,
        "true",
        "only the claim without files"
    );
    tenant(cluster, "annotate pvc/data-db-0 stoa.dev/awaits-import-").await?;
    tenant(cluster, "rollout status sts/db").await?;
    wait::until("both replicas log their starts", TIMEOUT, async || {
        let first = tenant(cluster, "logs db-0").await?;
        let second = tenant(cluster, "logs db-1").await?;
        let is_right = first == "starts: x." && second.starts_with("starts: xxx");
        error::ensure(is_right, || format!("{first} {second}"))
    })
    .await
}

async fn install(cluster: &TestCluster) -> TestResult<()> {
    run(cluster, CREATE_TENANT).await?.ok()?;
    apply(cluster, DATABASE).await?;
    let uid = tenant(cluster, "get sts db -o jsonpath={.metadata.uid}").await?;
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": uid, "controller": true});
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"password": "b25seS1jb3B5"},
        "metadata": {"name": "generated", "ownerReferences": [owner]},
    });
    apply(cluster, &secret.to_string()).await?;
    tenant(cluster, "label serviceaccount default team=shop").await?;
    wait_for_starts(cluster, ["x", "x"]).await
}

async fn back_up(cluster: &TestCluster) -> TestResult<()> {
    fs::write(cluster.root().join("key"), "0123456789abcdef".repeat(2))?;
    tenant(cluster, &format!("{CREATE} first")).await?;
    let index = fs::read(cluster.root().join("first/index"))?;
    assert!(!String::from_utf8_lossy(&index).contains("b25seS1jb3B5"));
    fails(
        cluster,
        &format!("{CREATE} first -n shop"),
        "already has a complete backup",
    )
    .await?;
    fails(
        cluster,
        &format!("{CREATE} other -n shop --as bob"),
        "Forbidden",
    )
    .await?;
    fails(cluster, &format!("{RESTORE} first --as bob"), "Forbidden").await?;
    fails(
        cluster,
        &format!("{RESTORE} first -n default"),
        "backup of namespace shop",
    )
    .await
}

async fn restore_deleted_namespace(cluster: &TestCluster) -> TestResult<()> {
    for line in [
        "delete namespace shop",
        "delete resourcepool shop",
        CREATE_TENANT,
        "cordon a2 a3",
    ] {
        run(cluster, line).await?.ok()?;
    }
    // The second replica has no host, so this stops half-way.
    fails(
        cluster,
        &format!("{RESTORE} first --as ann --timeout 1s"),
        "claim data-db-1: no Pod",
    )
    .await?;
    fails(
        cluster,
        &format!("{CREATE} second -n shop"),
        "awaits an import",
    )
    .await?;
    fails(
        cluster,
        "backup verify second --key-file key",
        "is incomplete",
    )
    .await?;
    run(cluster, "uncordon a2 a3").await?.ok()?;
    tenant(cluster, &format!("{RESTORE} first")).await?;
    wait_for_starts(cluster, ["xx", "xx"]).await?;
    tenant(cluster, &format!("{CREATE} second")).await?;

    let uid = tenant(cluster, "get sts db -o jsonpath={.metadata.uid}").await?;
    let secret =
        "get secret generated -o jsonpath={.data.password},{.metadata.ownerReferences[0].uid}";
    assert_eq!(
        tenant(cluster, secret).await?,
        format!("b25seS1jb3B5,{uid}")
    );
    assert_eq!(
        tenant(
            cluster,
            "get serviceaccount default -o jsonpath={.metadata.labels.team}"
        )
        .await?,
        "shop"
    );
    let again = tenant(cluster, &format!("{RESTORE} first")).await?;
    assert!(again.ends_with("unchanged"), "{again}");
    Ok(())
}

/// No Pod of the StatefulSet places these claims, but its rules still do.
async fn restore_idle_replicas(cluster: &TestCluster) -> TestResult<()> {
    // This conflicts unless the field manager is the one from before the backup.
    apply(cluster, &DATABASE.replace("replicas: 2", "replicas: 0")).await?;
    tenant(cluster, &format!("{CREATE} third")).await?;
    tenant(cluster, "delete pvc --all").await?;
    tenant(cluster, &format!("{RESTORE} third")).await?;
    apply(cluster, DATABASE).await?;
    wait_for_starts(cluster, ["xxx", "xxx"]).await
}

async fn report_wrong_data(cluster: &TestCluster) -> TestResult<()> {
    tenant(cluster, "delete pvc/data-db-1 pod/db-1 --wait=false").await?;
    wait_for_starts(cluster, ["xx", "x"]).await?;
    fails(
        cluster,
        &format!("{RESTORE} first"),
        "data-db-1 was created after the backup",
    )
    .await?;
    tenant(cluster, &format!("{RESTORE} first --exclude pvc/data-db-1")).await?;

    let archive = |backup| cluster.root().join(backup).join("claims/data-db-0.tar");
    fs::copy(archive("second"), archive("first"))?;
    fails(
        cluster,
        &format!("{RESTORE} first --dry-run"),
        "is from another backup",
    )
    .await
}

async fn wait_for_starts(cluster: &TestCluster, expected: [&str; 2]) -> TestResult<()> {
    wait_for_starts_in(cluster, "shop", expected).await
}

async fn wait_for_starts_in(
    cluster: &TestCluster,
    namespace: &str,
    expected: [&str; 2],
) -> TestResult<()> {
    for (ordinal, starts) in expected.into_iter().enumerate() {
        let what = format!("db-{ordinal} logs {starts}");
        wait::until(&what, TIMEOUT, async || {
            let log = run(
                cluster,
                &format!("logs db-{ordinal} -n {namespace} --as ann"),
            )
            .await?
            .ok()?;
            error::ensure(log.trim() == format!("starts: {starts}."), || log.clone())
        })
        .await?;
    }
    Ok(())
}

async fn run(cluster: &TestCluster, line: &str) -> TestResult<CommandOutput> {
    Box::pin(cluster.stoa(&Vec::from_iter(line.split(' ')))).await
}

async fn tenant(cluster: &TestCluster, line: &str) -> TestResult<String> {
    let (line, command) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
    let output = run(cluster, &format!("{line} -n shop --as ann{command}")).await?;
    Ok(output.ok()?.trim().to_owned())
}

async fn fails(cluster: &TestCluster, line: &str, cause: &str) -> TestResult<()> {
    let output = run(cluster, line).await?;
    error::ensure(
        output.code != Some(0) && output.stderr.contains(cause),
        || format!("{line}: {output:?}"),
    )
}

async fn apply(cluster: &TestCluster, manifest: &str) -> TestResult<()> {
    fs::write(cluster.root().join("manifest.yaml"), manifest)?;
    tenant(cluster, "apply -f manifest.yaml --server-side")
        .await
        .map(drop)
}
