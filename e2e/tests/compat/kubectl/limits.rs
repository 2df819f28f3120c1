//! Tests resource quotas, limit ranges, admission policies and webhooks through kubectl.

use std::path::Path;

use stoa_harness::{ClusterConfig, TestResult};

use super::runner::KubectlRunner;

const SETUP: &str = "
apiVersion: v1
kind: ResourceQuota
metadata: {name: q, namespace: default}
spec: {hard: {count/tasks.stoa.dev: 2, configmaps: \"1\", cpus: \"1\"}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: r, namespace: default}
spec: {limits: [{type: Task, defaultRequest: {cpus: 100m}}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: modest}
spec:
  matchConstraints:
    resourceRules: [{operations: [CREATE, UPDATE], apiGroups: [stoa.dev], apiVersions: [v1], resources: [tasks]}]
  validations: [{expression: object.spec.priority < 5, message: stay modest}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: everywhere}
spec: {policyName: modest, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: nobody}
webhooks:
- name: nobody.example.com
  clientConfig: {url: https://127.0.0.1:1/x}
  rules: [{operations: [CREATE], apiGroups: [\"\"], apiVersions: [v1], resources: [secrets]}]
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 1
";

fn task(name: &str, priority: i64) -> String {
    format!(
        "apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {{name: {name}, namespace: default}}\n\
         spec: {{framework: f, command: [\"true\"], priority: {priority}}}\n"
    )
}

pub(crate) fn are_enforced_as_in_kubernetes(_: &Path) {
    KubectlRunner::with_cluster(ClusterConfig::new(1, 0), async |kubectl| {
        check_setup(kubectl).await?;
        check_writes(kubectl).await
    });
}

async fn check_setup(kubectl: &KubectlRunner) -> TestResult<()> {
    let made = &[
        "resourcequota/q created",
        "limitrange/r created",
        "nobody created",
    ];
    kubectl.expect_with_stdin("apply -f -", SETUP, made).await?;
    kubectl
        .expect_with_stdin(
            "apply -f -",
            SETUP,
            &["limitrange/r unchanged", "everywhere unchanged"],
        )
        .await?;
    kubectl
        .expect(
            "get quota",
            &["NAME", "REQUEST", "count/tasks.stoa.dev: 0/2"],
        )
        .await?;
    kubectl
        .expect(
            "describe quota q",
            &["count/tasks.stoa.dev", "Used", "Hard"],
        )
        .await?;
    kubectl
        .expect("describe limits r", &["Task", "100m"])
        .await?;
    kubectl
        .expect(
            "get validatingadmissionpolicies,validatingwebhookconfigurations",
            &["modest", "nobody"],
        )
        .await
}

/// Checks how defaults, a policy, a quota and an unreachable webhook affect writes.
async fn check_writes(kubectl: &KubectlRunner) -> TestResult<()> {
    kubectl
        .expect_with_stdin("create -f -", &task("a", 1), &["a created"])
        .await?;
    kubectl
        .expect("get task a -o yaml", &["cpus: 100m"])
        .await?;
    let denied =
        "ValidatingAdmissionPolicy 'modest' with binding 'everywhere' denied request: stay modest";
    kubectl
        .expect_failure("create -f -", &task("b", 9), denied)
        .await?;
    kubectl
        .expect_failure(
            "patch task a --type=merge -p {\"spec\":{\"priority\":9}}",
            "",
            denied,
        )
        .await?;
    kubectl
        .expect_with_stdin("create -f -", &task("b", 1), &["b created"])
        .await?;
    let exceeded = "(Forbidden): error when creating \"STDIN\": tasks.stoa.dev \"c\" is forbidden: exceeded quota: q, \
                    requested: count/tasks.stoa.dev=1, used: count/tasks.stoa.dev=2, limited: count/tasks.stoa.dev=2";
    kubectl
        .expect_failure("create -f -", &task("c", 1), exceeded)
        .await?;
    let unreachable = "(InternalError): error when creating \"STDIN\": Internal error occurred: failed calling webhook \
                       \"nobody.example.com\": failed to call webhook: Post \"https://127.0.0.1:1/x?timeout=1s\"";
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: s}\n";
    kubectl
        .expect_failure("create -f -", secret, unreachable)
        .await?;
    kubectl.expect("delete task a", &["deleted"]).await?;
    let wait =
        "wait quota/q --for=jsonpath={.status.used.count/tasks\\.stoa\\.dev}=1 --timeout=20s";
    kubectl.expect(wait, &["condition met"]).await?;
    kubectl
        .expect_with_stdin("create -f -", &task("c", 1), &["c created"])
        .await
}
