//! Runs the same command lines with `stoa` and with kubectl, and compares their output.

use std::fmt::Write;
use std::path::Path;

use serde_json::Value;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

const OBJECTS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {tier: front}}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      initContainers: [{name: init, image: init}]
      containers:
      - {name: main, image: web, ports: [{containerPort: 80}], env: [{name: A, value: a}, {name: B}]}
      - {name: dns, image: dns, ports: [{containerPort: 53, protocol: UDP}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: '@yearly'
  suspend: true
  jobTemplate:
    metadata: {labels: {a: b}}
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: report}]}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
{apiVersion: v1, kind: Secret, metadata: {name: s10, labels: {set: a, size: 1Gi}}, stringData: {k: v}}
---
{apiVersion: v1, kind: Secret, metadata: {name: s9, labels: {set: a, size: 900Mi, a.io/b: c}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: s-1, labels: {set: a, size: 2k}}}
";

/// Commands that run with `--dry-run=client -o json`.
const WRITES: &str = "
create namespace dev
create deployment d --image example.com:5000/a/app:v1 --port 80 --replicas 3 -n other
create deploy d --image a --image b@sha256:00
create deployment d --image a -- sh -c true
create job j --image a -- echo hi
create job j --from cronjob/report
create configmap c --from-literal a=b=c,d --from-literal e= --from-file files --from-file k=app.env
create cm c --from-env-file app.env
create secret generic s --from-literal a=b --from-file files/binary --type example.com/own
expose deployment web
expose deployment/web --port 8080 --type NodePort
expose deploy web --port 53 --name dns --target-port dns -l a=b,c=d
expose deploy web --port 80 --protocol UDP --target-port 81 --selector x=y --cluster-ip None
expose service db --name other
set image deployment/web main=web:v2 init=init:v2
set image deployment web *=all
set image cronjob/report main=report:v2
set env deployment/web Z=1 A=2 Y=$(Z) B-
set env deploy -l tier=front -c dns A=1
set resources deployment web -c main --limits cpu=1,memory=1Gi --requests cpu=100m";

/// Commands that run as they are. `~` stands for a space within an argument.
const READS: &str = r#"
taint node a1 new=v:NoExecute other:NoSchedule --dry-run=client -o jsonpath={.spec.taints}
taint nodes --all old=w:NoSchedule --overwrite --dry-run=client -o jsonpath={.spec.taints}
taint node a1 old:NoSchedule- --dry-run=client -o jsonpath={.spec.taints}
get secrets -l set=a --show-labels -L size,a.io/b --sort-by .metadata.name
get secret/s9 namespace/default --show-labels --no-headers
get secrets -l set=a --sort-by {.metadata.labels.size} -o name
get -f objects.yaml -o name
get deploy -o custom-columns=N:metadata.name,I:..containers[*].image,S:.spec.selector,X:.absent
get secrets -l set=a -o go-template --template {{range~.items}}{{.metadata.name}}{{"\n"}}{{end}}
get svc/db -o go-template={{(index~.spec.ports~0).port}},~{{-~.absent}},{{.spec.ports}}
get secret s10 --template {{.data.k~|~base64decode}}{{index~.metadata.labels~"size"}}
get --raw /api/v1/namespaces/default/secrets/s10
api-resources --namespaced=false --api-group rbac.authorization.k8s.io --verbs list -o name
config get-contexts
config view --minify -o json"#;

pub(crate) fn stoa_prints_what_kubectl_prints(_: &Path) {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        set_up(&cluster).await?;
        let writes = WRITES.trim().lines().map(|line| {
            let (flags, command) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
            format!("{flags} --dry-run=client -o json{command}")
        });
        let mut differences = String::new();
        for line in writes.chain(READS.trim().lines().map(str::to_owned)) {
            let words: Vec<_> = line.split(' ').map(|it| it.replace('~', " ")).collect();
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            let ours = comparable(&cluster.stoa(&words).await?.ok()?);
            let theirs = comparable(&cluster.kubectl(&words, "").await?.ok()?);
            if ours != theirs {
                writeln!(
                    differences,
                    "{line}\n  stoa:    {ours}\n  kubectl: {theirs}"
                )?;
            }
        }
        stoa_harness::error::ensure(differences.is_empty(), || differences)?;
        cluster.finish();
        Ok(())
    });
}

async fn set_up(cluster: &TestCluster) -> TestResult<()> {
    std::fs::create_dir_all(cluster.root().join("files/skipped"))?;
    for (name, content) in [
        ("objects.yaml", OBJECTS.as_bytes()),
        ("app.env", b"# comment\n\n  A=b c\r\nB=\nHOME\n"),
        ("files/text", "gr\u{fc}n\n".as_bytes()),
        ("files/binary", b"\xff\x00"),
    ] {
        std::fs::write(cluster.root().join(name), content)?;
    }
    for line in [
        "apply -f objects.yaml",
        "rollout status deployment/web",
        "taint node a1 old=v:NoSchedule old:PreferNoSchedule",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        cluster.stoa(&words).await?.ok()?;
    }
    Ok(())
}

/// Returns JSON without its empty and changing fields, and other text without ages and alignment.
fn comparable(output: &str) -> String {
    if let Ok(mut value) = serde_json::from_str(output) {
        prune(&mut value);
        return value.to_string();
    }
    let is_age = |word: &&str| word.starts_with(char::is_numeric) && word.ends_with(['s', 'm']);
    let lines = output.lines().map(|line| {
        let words = line.split_whitespace().filter(|word| !is_age(word));
        words.collect::<Vec<_>>().join(" ")
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn prune(value: &mut Value) {
    value.as_array_mut().into_iter().flatten().for_each(prune);
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, field| {
            prune(field);
            let is_empty = field.is_null() || field.as_object().is_some_and(|it| it.is_empty());
            !is_empty && !["status", "resourceVersion"].contains(&name.as_str())
        });
    }
}
