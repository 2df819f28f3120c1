//! What admission reads: only the resources that a step declares, including a transaction's own.

use serde_json::{Value, json};
use stoa_manifests::decode;
use stoa_objects::{keys, metadata};

use super::fixture::{AdmissionFixture, object, object_write};
use super::step::{AdmissionStep, AdmittedWrites, CONFIGURED, step};
use super::{ANY, CHAIN, REINVOKED, common_inputs, run_steps};
use crate::kinds::ResourceId;
use crate::plugins::{AdmissionAttributes, storage};
use crate::service_ranges::ServiceRanges;
use crate::testing::{self, READS, REGISTRY};
use crate::write::WriteAction;

/// Checks, when it is dropped, that a plugin has read only what its step declares.
pub(super) struct DeclaredReads {
    declared: Vec<ResourceId>,
    own_key: String,
}

impl DeclaredReads {
    pub(super) fn enter(step: &AdmissionStep, request: &AdmissionAttributes<'_>) -> Self {
        READS.with_borrow_mut(|plugins| plugins.push(Vec::new()));
        let write = request.write;
        let name = metadata::text(&request.object, "name");
        let key = keys::for_object(&write.resource, write.namespace.as_deref(), name);
        let own = step.inputs(write.resource.id()).iter().copied();
        Self {
            declared: own.chain(common_inputs()).collect(),
            own_key: String::from_utf8_lossy(&key).into_owned(),
        }
    }

    fn allows(&self, key: &str) -> bool {
        // The server's own records have fewer parts than an object's key, and no file has them.
        let is_record = key.matches('/').count() < 3 && !key.ends_with('/');
        let covers = |id: &ResourceId| {
            *id == CONFIGURED
                || key
                    .as_bytes()
                    .starts_with(&keys::resource_prefix(id.0, id.1))
        };
        is_record || key == self.own_key || self.declared.iter().any(covers)
    }
}

impl Drop for DeclaredReads {
    fn drop(&mut self) {
        let reads = READS.with_borrow_mut(Vec::pop).unwrap();
        let undeclared = Vec::from_iter(reads.iter().filter(|key| !self.allows(key)));
        assert!(
            undeclared.is_empty() || std::thread::panicking(),
            "a plugin reads {undeclared:?} to admit {}: declare that in admit.rs",
            self.own_key
        );
    }
}

/// Parses one object from each line. It is named `x` unless it has metadata.
fn objects(lines: &str) -> Vec<Value> {
    let parse = |line: &str| {
        let mut object = json!({"metadata": {"name": "x"}});
        let given = decode::parse_value(format!("{{kind: {}}}", line.trim()).as_bytes());
        json_patch::merge(&mut object, &given.unwrap());
        object
    };
    lines.trim().lines().map(parse).collect()
}

/// Rules, and then objects that make the plugins read them.
const SAMPLES: &str = "
    ResourceQuota, spec: {hard: {pods: 9, requests.cpu: 9, requests.example.com/a: 1}}
    LimitRange, spec: {limits: [{type: Container, default: {cpu: 1}}]}
    StorageClass, provisioner: a.example/b, metadata: {annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}
    StorageClass, provisioner: a.example/b, metadata: {name: newer, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}
    IngressClass, spec: {controller: a.example/b}, metadata: {annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}
    PriorityClass, value: 7, globalDefault: true
    ServiceAccount
    NetworkPolicy, spec: {podSelector: {}}
    Secret, type: kubernetes.io/service-account-token, metadata: {annotations: {kubernetes.io/service-account.name: x}}
    Role
    RoleBinding, roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: x}
    Agent, spec: {}
    AgentGroup, spec: {max: 1, template: {resources: {cpus: 1, mem: 1Gi}}}
    ResourcePool, spec: {quota: {limits: {cpus: 9}}}
    Framework, spec: {pool: x}
    Reservation, spec: {pool: x, resources: {cpus: 1}}
    Volume, spec: {agent: x, pool: x, size: 1Gi}
    Task, metadata: {name: t}, spec: {framework: x, command: [id]}
    TaskGroup, spec: {framework: x, tasks: [{name: a, spec: {command: [id]}}]}
    Pod, spec: {serviceAccountName: x, runtimeClassName: process, containers: [{name: c, command: [id]}]}
    Job, spec: {template: {spec: {restartPolicy: Never, runtimeClassName: process, containers: [{name: c, command: [id]}]}}}
    PersistentVolumeClaim, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    Service, spec: {type: NodePort, ports: [{port: 80}]}
    Endpoints, subsets: [{addresses: [{ip: 10.1.0.1, targetRef: {kind: Pod, name: x}}], ports: [{port: 80}]}]
    Ingress, spec: {defaultBackend: {service: {name: x, port: {number: 80}}}}
    ValidatingAdmissionPolicy, spec: {matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: ['*'], resources: [secrets]}]}, paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: 'object.metadata.name != params.data.name'}]}
    ValidatingAdmissionPolicyBinding, spec: {policyName: x, validationActions: [Deny], paramRef: {selector: {}, parameterNotFoundAction: Allow}}
    ConfigMap, data: {name: denied}
    Upload, spec: {content: Files}
    CustomResourceDefinition, metadata: {name: as.a.example}, spec: {group: a.example, scope: Cluster, names: {plural: as, kind: A}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}
";

#[test]
fn every_step_runs_with_its_reads_checked() {
    let samples = objects(SAMPLES);
    let mut fixture = AdmissionFixture::new();
    let stored = fixture.plan(|staged, _| {
        staged.put(&keys::service_ranges(), json!(ServiceRanges::default()));
        Ok(Vec::new())
    });
    stored.unwrap();
    for sample in &samples {
        fixture.create(sample).unwrap();
        let metadata = json!({"name": sample["metadata"]["name"], "labels": {"a": "b"}});
        let patch = json!({"kind": sample["kind"], "metadata": metadata});
        fixture.patch("", &patch).unwrap();
    }
    let kinds = samples.iter().map(|one| one["kind"].as_str().unwrap());
    let resources = Vec::from_iter(kinds.chain(["Namespace"]).map(testing::resource));
    for (n, step) in CHAIN.iter().chain(REINVOKED).enumerate() {
        let has_run = resources.iter().any(|resource| step.admits(resource.id()));
        assert!(has_run, "add a sample for step {n}");
    }
}

#[test]
fn every_input_is_a_served_resource() {
    for resource in REGISTRY.iter() {
        for (group, plural) in super::admission_inputs(resource.id()) {
            assert!(REGISTRY.by_plural(group, plural).is_some(), "{plural}");
        }
    }
}

#[test]
#[should_panic(expected = "a plugin reads [\"/storage.k8s.io/storageclasses/\"]")]
fn an_undeclared_read_fails() {
    let claim = object("PersistentVolumeClaim", json!({}));
    let write = object_write(WriteAction::Create, "", &claim);
    let _result = AdmissionFixture::new().plan(|staged, context| {
        let mut request = AdmissionAttributes {
            staged,
            write: &write,
            context,
            object: write.input.value.clone().into(),
            old: None,
            warnings: Vec::new(),
        };
        let undeclared = step(ANY, AdmittedWrites::All, storage::default_class);
        run_steps(&[undeclared], &mut request).map(|()| Vec::new())
    });
}

#[test]
fn a_transaction_gets_its_own_defaults() {
    let mut fixture = AdmissionFixture::new();
    fixture.create_all(&objects(SAMPLES)).unwrap();
    for (kind, path, expected) in [
        ("Pod", "/spec/containers/0/resources/limits/cpu", "1"),
        ("Pod", "/spec/priorityClassName", "x"),
        ("PersistentVolumeClaim", "/spec/storageClassName", "newer"),
        ("Ingress", "/spec/ingressClassName", "x"),
        ("ResourceQuota", "/status/used/pods", "2"),
    ] {
        assert_eq!(
            fixture.list(kind)[0].pointer(path),
            Some(&json!(expected)),
            "{path}"
        );
    }
}

#[test]
fn a_transaction_is_rejected_by_its_own_rules() {
    for (last, words) in [
        ("Secret, metadata: {name: denied}", "denied request"),
        (
            "Task, metadata: {name: big}, spec: {framework: x, command: [id], resources: {cpus: 8}}",
            "exceeded quota",
        ),
    ] {
        let all = objects(&format!("{SAMPLES}{last}"));
        let text = AdmissionFixture::new().create_all(&all).unwrap_err();
        assert!(text.contains(words), "{text}");
    }
}
