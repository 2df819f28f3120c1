//! Tests a CustomResourceDefinition through kubectl: versions, defaults, validation rules, printer
//! columns, scale, selectable fields and error messages.

use std::path::Path;

use stoa_harness::TestResult;

use super::runner::KubectlRunner;

const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, singular: crontab, kind: CronTab, shortNames: [ct]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
    selectableFields: [{jsonPath: .spec.image}]
    additionalPrinterColumns:
    - {name: Spec, type: string, jsonPath: .spec.cronSpec, description: When it runs}
    - {name: Replicas, type: integer, jsonPath: .spec.replicas}
    - {name: Image, type: string, jsonPath: .spec.image, priority: 1}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [cronSpec]
            x-kubernetes-validations:
            - rule: self.minReplicas <= self.replicas
              messageExpression: "'%d replicas are fewer than %d'.format([self.replicas, self.minReplicas])"
              fieldPath: .replicas
            - rule: self.image.startsWith('example.com/')
            properties:
              cronSpec: {type: string, minLength: 9, pattern: '^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$', description: When it runs.}
              image:
                type: string
                default: example.com/cron
                x-kubernetes-validations:
                - {rule: self == oldSelf, message: image is immutable, reason: FieldValueForbidden}
              replicas: {type: integer, minimum: 1, maximum: 10, default: 2}
              minReplicas: {type: integer, default: 1}
          status:
            type: object
            properties:
              replicas: {type: integer}
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
"#;

const CRONTAB: &str = r"
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: nightly}
spec: {cronSpec: '0 3 * * *'}
";

/// Commands on the custom resource and their expected output.
const COMMANDS: &str = r#"
wait crd/crontabs.stable.example.com --for=condition=established --timeout=10s => condition met
get crontabs                                            =>
api-resources --api-group=stable.example.com            => crontabs; ct; CronTab
explain crontab.spec --recursive                        => cronSpec; -required-; replicas; minReplicas
explain crontab.spec.cronSpec                           => When it runs.
apply -f -                                              => crontab.stable.example.com/nightly created
apply -f -                                              => crontab.stable.example.com/nightly unchanged
get ct                                                  => NAME; SPEC; REPLICAS; AGE; nightly; 0 3 * * *; 2
get ct -o wide                                          => IMAGE; example.com/cron
get ct --field-selector spec.image=example.com/cron -o name => crontab.stable.example.com/nightly
get crontabs.v1beta1.stable.example.com nightly -o yaml => apiVersion: stable.example.com/v1beta1; image: example.com/cron
scale ct/nightly --replicas=5                           => scaled
get ct nightly -o jsonpath={.spec.replicas}/{.metadata.generation} => 5/2
"#;

/// Invalid objects and their expected error messages.
const INVALID_OBJECTS: [(&str, &str); 5] = [
    (
        r#"patch ct nightly --type=merge -p {"spec":{"image":"example.com/other"}}"#,
        r#"The CronTab "nightly" is invalid: spec.image: Forbidden: image is immutable"#,
    ),
    (
        r#"patch ct nightly --type=merge -p {"spec":{"minReplicas":7}}"#,
        r#"The CronTab "nightly" is invalid: spec.replicas: Invalid value: 5 replicas are fewer than 7"#,
    ),
    (
        r#"patch ct nightly --type=merge -p {"spec":{"cronSpec":"x"}}"#,
        "spec.cronSpec: Invalid value: \"x\": spec.cronSpec in body should be at least 9 chars long",
    ),
    (
        r#"patch ct nightly --type=merge -p {"spec":{"replicas":11}}"#,
        "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10",
    ),
    (
        r#"patch ct nightly --type=merge -p {"spec":{"cronSpec":null}}"#,
        "spec.cronSpec: Required value",
    ),
];

pub(crate) fn behaves_as_in_kubernetes(_: &Path) {
    KubectlRunner::with_shared_server(lifecycle);
}

async fn lifecycle(kubectl: &KubectlRunner) -> TestResult<()> {
    kubectl
        .expect_with_stdin(
            "create -f -",
            DEFINITION,
            &["crontabs.stable.example.com created"],
        )
        .await?;
    kubectl.run_script(COMMANDS, CRONTAB).await?;
    for (words, text) in INVALID_OBJECTS {
        kubectl.expect_failure(words, "", text).await?;
    }
    let typo = CRONTAB.replace("cronSpec", "cronspec");
    kubectl
        .expect_failure("apply -f -", &typo, "unknown field \"spec.cronspec\"")
        .await?;
    let broken = DEFINITION.replace("self.image.startsWith", "self.imag.startsWith");
    kubectl
        .expect_failure("apply -f -", &broken, "undefined field 'imag'")
        .await?;
    kubectl
        .expect("delete crd crontabs.stable.example.com", &["deleted"])
        .await?;
    kubectl
        .expect_failure("get crontabs", "", "(NotFound)")
        .await
}
