//! Everyday kubectl commands, and server-side apply.

use std::path::Path;

use stoa_harness::TestResult;

use super::runner::KubectlRunner;

const MANIFEST: &str = "
apiVersion: stoa.dev/v1
kind: ResourcePool
metadata: {name: eng}
spec: {weight: 2}
---
apiVersion: stoa.dev/v1
kind: Framework
metadata: {name: analytics, namespace: default}
spec: {pool: eng}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: count-words, namespace: default, labels: {app: demo}}
spec:
  framework: analytics
  command: [/bin/sh, -c, wc -w /etc/services]
  resources: {cpus: 500m, mem: 64Mi}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: default}
data: {a: b}
";

/// Common commands and their expected output.
const BASICS: &str = r#"
version                                                 => Server Version
api-resources                                           => tk; stoa.dev/v1; ResourcePool; ConfigMap
apply -f -                                              => eng created; analytics created; count-words created; settings created
apply -f -                                              => count-words unchanged; settings unchanged
diff -f -                                               =>
get tasks                                               => NAME; STATE; count-words; analytics
get tk -A -o wide                                       => NAMESPACE; REASON; default
get tasks -l app=demo -o name                           => task.stoa.dev/count-words
get tasks --field-selector spec.framework=analytics -o yaml => cpus: 500m
get all                                                 => count-words
get ns,cm                                               => namespace/default; configmap/settings
describe task count-words                               => Name:; count-words; Framework:
explain task.spec                                       => framework; command; FIELDS
explain task.metadata                                   => labels
get crd                                                 => tasks.stoa.dev
wait crd/tasks.stoa.dev --for=condition=established --timeout=10s => condition met
patch task count-words --type=merge -p {"spec":{"priority":9}} => patched
get task count-words -o jsonpath={.spec.priority}       => 9
label task count-words tier=web                         => labeled
annotate pool eng note=x                                => annotated
"#;

/// Commands for which kubectl sends protobuf bodies.
const TYPED: &str = r#"
create namespace team                                   => namespace/team created
create configmap game --from-literal=a=b -n team        => configmap/game created
get configmap game -n team -o jsonpath={.data.a}        => b
create secret generic keys --from-literal=a=b -n team   => secret/keys created
get secret keys -n team -o jsonpath={.data.a}-{.type}   => Yg==-Opaque
create serviceaccount robot -n team                     => serviceaccount/robot created
get sa,cm,secrets -n team                               => robot; game; keys
delete configmap game -n team                           => deleted
patch sa robot -n team -p {"imagePullSecrets":[{"name":"a"}]} => patched
patch sa robot -n team -p {"imagePullSecrets":[{"name":"b"}]} => patched
get sa robot -n team -o jsonpath={.imagePullSecrets[*].name} => b
create service clusterip web --tcp=80:8080 -n team      => service/web created
get svc -A                                              => kubernetes; web; ClusterIP
describe service web -n team                            => Port:; 80/TCP
cluster-info                                            => control plane
events -n team                                          =>
"#;

/// RBAC commands.
const RBAC: &str = r#"
auth can-i delete tasks                                 => yes
auth can-i --list                                       => *.*
auth can-i create tasks --as=jane    ! no
create role reader --verb=get,list --resource=tasks     => created
create rolebinding jane --role=reader --user=jane       => created
create clusterrole looker --verb=get --resource=configmaps => created
create clusterrolebinding jane --clusterrole=looker --user=jane => created
auth can-i list tasks --as=jane                         => yes
auth can-i list tasks --as=jane -n kube-system          ! no
auth can-i --list --as=jane                             => tasks.stoa.dev; configmaps; [get list]
get tasks --as=jane                                     => count-words
get secrets --as=jane                                   ! secrets is forbidden: User "jane" cannot list resource "secrets" in API group "" in the namespace "default"
get tasks --as=system:serviceaccount:default:robot      ! cannot list resource "tasks"
get roles,rolebindings -o wide                          => reader; Role/reader; jane
get clusterroles cluster-admin -o yaml                  => rbac-defaults
describe clusterrole view                               => tasks.stoa.dev
create rolebinding up --clusterrole=cluster-admin --user=jane --as=jane ! cannot create resource "rolebindings"
auth reconcile -f -                                     => reconciled
delete role/reader rolebinding/jane clusterrole/looker clusterrolebinding/jane => deleted
"#;

/// Input for `auth reconcile`.
const ROLE: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: default}
rules:
- {apiGroups: [stoa.dev], resources: [frameworks], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: jane, namespace: default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: joe}
";

const CLEANUP: &str = "
delete task count-words                                 => deleted
delete -f - --ignore-not-found                          => analytics; settings
";

pub(crate) fn common_commands_work(_: &Path) {
    KubectlRunner::with_shared_server(async |kubectl| {
        kubectl.run_script(BASICS, MANIFEST).await?;
        check_updates(kubectl).await?;
        check_rejections(kubectl).await?;
        kubectl.run_script(RBAC, ROLE).await?;
        kubectl.run_script(TYPED, MANIFEST).await?;
        kubectl.run_script(CLEANUP, MANIFEST).await?;
        kubectl
            .expect_failure("get task count-words", "", "(NotFound)")
            .await
    });
}

async fn check_updates(kubectl: &KubectlRunner) -> TestResult<()> {
    let changed = MANIFEST.replace("500m", "250m").replace("a: b", "a: c");
    let dry = &["count-words configured (server dry run)"];
    kubectl
        .expect_with_stdin("apply --dry-run=server -f -", &changed, dry)
        .await?;
    let done = &["count-words configured", "settings configured"];
    kubectl
        .expect_with_stdin("apply -f -", &changed, done)
        .await
}

async fn check_rejections(kubectl: &KubectlRunner) -> TestResult<()> {
    let unknown = MANIFEST.replace("command:", "comand:");
    kubectl
        .expect_failure("apply -f -", &unknown, "unknown field \"spec.comand\"")
        .await?;
    let negative = MANIFEST.replace("500m", "-1");
    kubectl
        .expect_failure("apply -f -", &negative, "spec.resources")
        .await?;
    kubectl
        .expect_failure(
            r#"patch task count-words -p {"spec":{}}"#,
            "",
            "application/merge-patch+json",
        )
        .await?;
    kubectl
        .expect_with_stdin(
            "apply --server-side --force-conflicts -f -",
            MANIFEST,
            &["serverside-applied"],
        )
        .await?;
    kubectl
        .expect_failure(
            "create -f -",
            "apiVersion: stoa.dev/v1\nkind: Nothing\nmetadata: {name: x}\n",
            "no matches for kind",
        )
        .await
}

/// A ConfigMap that two field managers share.
const SHARED: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shared}\ndata: {a: '1', b: '1'}\n";

pub(crate) fn server_side_apply_works(_: &Path) {
    KubectlRunner::with_shared_server(async |kubectl| {
        check_shared_ownership(kubectl).await?;
        check_migration(kubectl).await?;
        check_custom_resource(kubectl).await?;
        kubectl.run_script(CLEANUP, MANIFEST).await
    });
}

async fn check_shared_ownership(kubectl: &KubectlRunner) -> TestResult<()> {
    const APPLY: &str = "apply --server-side -f -";
    let other = SHARED.replace("a: '1', ", "").replace("b: '1'", "b: '2'");
    kubectl
        .expect_with_stdin(APPLY, SHARED, &["serverside-applied"])
        .await?;
    kubectl
        .expect_with_stdin(APPLY, SHARED, &["serverside-applied"])
        .await?;
    let as_bob = format!("{APPLY} --field-manager=bob");
    kubectl
        .expect_failure(
            &as_bob,
            &other,
            "Apply failed with 1 conflict: conflict with \"kubectl\": .data.b",
        )
        .await?;
    let dry = format!("{as_bob} --force-conflicts --dry-run=server -o jsonpath={{.data.b}}");
    kubectl.expect_with_stdin(&dry, &other, &["2"]).await?;
    kubectl
        .expect("get cm shared -o jsonpath={.data.b}", &["1"])
        .await?;
    let diff = "diff --server-side --field-manager=bob --force-conflicts -f -";
    let output = kubectl.run(diff, &other).await?;
    assert_eq!(output.code, Some(1), "{output:?}");
    kubectl
        .expect_with_stdin(
            &format!("{as_bob} --force-conflicts"),
            &other,
            &["serverside-applied"],
        )
        .await?;
    let managers =
        "get cm shared --show-managed-fields -o jsonpath={.metadata.managedFields[*].manager}";
    kubectl.expect(managers, &["kubectl", "bob"]).await?;
    let less = SHARED.replace("a: '1', b: '1'", "b: '2'");
    kubectl
        .expect_with_stdin(APPLY, &less, &["serverside-applied"])
        .await?;
    kubectl
        .expect("get cm shared -o jsonpath={.data}", &[r#"{"b":"2"}"#])
        .await
}

/// Migrates from client-side to server-side apply. Omitted fields are then removed.
async fn check_migration(kubectl: &KubectlRunner) -> TestResult<()> {
    let mine = SHARED.replace("shared", "mine");
    kubectl
        .expect_with_stdin("apply -f -", &mine, &["created"])
        .await?;
    let less = mine.replace("a: '1', b: '1'", "b: '2'");
    kubectl
        .expect_with_stdin("apply --server-side -f -", &less, &["serverside-applied"])
        .await?;
    kubectl
        .expect("get cm mine -o jsonpath={.data}", &[r#"{"b":"2"}"#])
        .await?;
    let again = less.replace("b: '2'", "c: '3'");
    kubectl
        .expect_with_stdin("apply -f -", &again, &["configured"])
        .await?;
    kubectl
        .expect("get cm mine -o jsonpath={.data}", &[r#"{"c":"3"}"#])
        .await
}

async fn check_custom_resource(kubectl: &KubectlRunner) -> TestResult<()> {
    kubectl
        .expect_with_stdin(
            "apply --server-side -f -",
            MANIFEST,
            &["count-words serverside-applied"],
        )
        .await?;
    let unknown = MANIFEST.replace("command:", "comand:");
    kubectl
        .expect_failure(
            "apply --server-side -f -",
            &unknown,
            ".spec.comand: field not declared in schema",
        )
        .await?;
    kubectl
        .expect("annotate task count-words x=y", &["annotated"])
        .await?;
    let entries = "get task count-words --show-managed-fields -o jsonpath={.metadata.managedFields[*].manager}";
    kubectl
        .expect(entries, &["kubectl", "kubectl-annotate"])
        .await
}
