//! Unmodified kubectl against three replicas.

use std::path::Path;

use stoa_harness::{ClusterConfig, TestResult};

use super::runner::KubectlRunner;

const TENANT: &str = "
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: people}
spec: {weight: 1}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: people}
spec: {pool: people}
";

const TASK: &str = "
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: walker, labels: {app: demo}}
spec:
  framework: people
  command: [/bin/sleep, '600']
  resources: {cpus: 500m, mem: 16Mi}
";

const NOTE: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: noted}\ndata: {a: b}\n";

/// Discovery commands.
const DISCOVERY: &str = "
api-resources --api-group=stoa.dev => resourcepools; frameworks; tasks; taskgroups; reservations; offers; agents; revocations
api-resources                      => namespaces; configmaps; tk
api-versions                       => stoa.dev/v1
explain task.spec                  => framework; command; resources; restartPolicy
explain tk.spec.retry.maxAttempts  => maxAttempts; integer
version                            => Server Version
";

/// Reads a running task in all common output formats.
const READING: &str = "
wait --for=jsonpath={.status.state}=Running task/walker --timeout=60s => condition met
wait --for=condition=Started task/walker --timeout=20s => condition met
get tasks                          => NAME; STATE; walker; Running; people; a1
get tk walker -o wide              => ATTEMPT; REASON
get tasks -A -l app=demo           => NAMESPACE; walker
get task walker -o yaml            => apiVersion: stoa.dev/v1; state: Running
get task/walker -o jsonpath={.spec.agent} => a1
get tasks --field-selector spec.agent=a1 -o name => walker
get agents,pool,fw                 => agent.stoa.dev/a1; Ready; people
describe task walker               => walker; Spec:; Status:; Events:
describe agent a1                  => a1; Ready
get events                         => AgentReady
get task nobody                    ! tasks.stoa.dev \"nobody\" not found
";

const CHANGES: &str = r#"
patch task walker --type=merge -p {"spec":{"priority":9}} => patched
get task walker -o jsonpath={.spec.priority} => 9
patch task walker --type=json -p [{"op":"replace","path":"/spec/priority","value":11}] => patched
get task walker -o jsonpath={.spec.priority} => 11
patch task walker --type=merge -p {"spec":{"framework":"other"}} ! immutable
label task walker colour=blue      => labeled
annotate task walker note=yes      => annotated
get tasks -l colour=blue -o name   => walker
delete task walker --timeout=60s   => deleted
get task walker                    ! not found
create namespace passing           => created
apply -n passing -f -              => walker created
delete namespace passing --timeout=60s => deleted
"#;

pub(crate) fn works_with_three_replicas(_: &Path) {
    let plan = ClusterConfig::new(3, 1)
        .with_stable_leader()
        .resources("cpus=4;mem=4Gi");
    KubectlRunner::with_cluster(plan, async |kubectl| {
        kubectl.run_script(DISCOVERY, "").await?;
        check_apply(kubectl).await?;
        kubectl.run_script(READING, "").await?;
        let others = kubectl.run("get tasks -l app=other -o name", "").await?;
        assert_eq!(others.ok()?.trim(), "");
        check_watch(kubectl).await?;
        kubectl.run_script(CHANGES, TASK).await?;
        let gone = kubectl.run("get tasks -A -o name", "").await?.ok()?;
        assert_eq!(gone.trim(), "");
        Ok(())
    });
}

async fn check_apply(kubectl: &KubectlRunner) -> TestResult<()> {
    const APPLY: &str = "apply -f -";
    let raised = TASK.replace("framework: people", "framework: people\n  priority: 7");
    kubectl
        .expect_with_stdin(APPLY, TENANT, &["people created"])
        .await?;
    for (manifest, became) in [
        (TASK, "walker created"),
        (TASK, "walker unchanged"),
        (&raised, "walker configured"),
    ] {
        kubectl
            .expect_with_stdin(APPLY, manifest, &[became])
            .await?;
    }
    let ghost = TASK.replace("walker", "ghost");
    let dry = ["ghost created (server dry run)"];
    kubectl
        .expect_with_stdin("apply --dry-run=server -f -", &ghost, &dry)
        .await?;
    let unknown = raised.replace("priority: 7", "prioritie: 7");
    kubectl.expect_failure(APPLY, &unknown, "prioritie").await?;
    let forced = "apply --server-side --force-conflicts -f -";
    kubectl
        .expect_with_stdin(forced, &raised, &["serverside-applied"])
        .await
}

/// Checks that `get -w` streams changes. Each step waits for the event of the previous one.
async fn check_watch(kubectl: &KubectlRunner) -> TestResult<()> {
    let script = r#"
        exec 3< <(exec kubectl get configmaps -w --output-watch-events </dev/null)
        trap "kill $!" EXIT
        wait_for() { while read -ru 3 line; do [[ $line != $1 ]] || return 0; done; return 1; }
        wait_for 'ADDED *'
        kubectl apply -f -
        wait_for 'ADDED * noted *'
        kubectl delete configmap noted
        wait_for 'DELETED * noted *'
    "#;
    let (bash, args) = (Path::new("bash"), ["-ec", script]);
    let output = kubectl.cluster.run_tool(bash, &args, NOTE).await?;
    output.ok().map(drop)
}
