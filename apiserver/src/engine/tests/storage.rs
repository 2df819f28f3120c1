//! The storage kinds: defaults, tables, validation and immutable fields.

use serde_json::{Value, json};

use super::rig::{EngineFixture, now};
use super::workloads::workload;
use crate::table::{self, IncludeObject};

pub(super) const CLAIMS: &str = "persistentvolumeclaims";

pub(super) fn claim_spec(size: &str) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}})
}

/// Returns a valid object named `x`, with `more` merged into it.
pub(super) fn sample(plural: &str, more: &Value) -> Value {
    let mut object = match plural {
        CLAIMS => json!({"spec": claim_spec("1024Mi")}),
        "persistentvolumes" => json!({"spec": {
            "accessModes": ["ReadWriteMany", "ReadWriteOnce"], "capacity": {"storage": "2Gi"},
            "csi": {"driver": "d.example", "volumeHandle": "h", "volumeAttributes": {"empty": ""}},
        }}),
        "storageclasses" => json!({"provisioner": "d.example", "parameters": {"empty": ""}}),
        "volumeattributesclasses" => json!({"driverName": "d.example", "parameters": {"a": "b"}}),
        "csinodes" => json!({"spec": {"drivers": [{"name": "d.example", "nodeID": "n"}]}}),
        "csistoragecapacities" => json!({"storageClassName": "gold", "capacity": "2048Gi"}),
        "volumeattachments" => json!({"spec": {
            "attacher": "d.example", "nodeName": "a1", "source": {"persistentVolumeName": "v"},
        }}),
        "pods" => json!({"spec": {"containers": [{"name": "c", "image": "app:1"}]}}),
        "statefulsets" => workload(
            plural,
            json!({
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec("1Gi")}],
                "template": {"spec": {"containers": [{
                    "name": "c", "image": "app:1", "volumeMounts": [{"name": "data", "mountPath": "/d"}],
                }]}},
            }),
        ),
        _ => json!({}),
    };
    object["metadata"] = json!({"name": "x"});
    json_patch::merge(&mut object, more);
    object
}

pub(super) fn ephemeral(template: &Value) -> Value {
    json!({"name": "tmp", "ephemeral": {"volumeClaimTemplate": template}})
}

fn row(fixture: &EngineFixture, plural: &str, object: Value) -> String {
    let registry = fixture.engine.registry();
    let resource = registry.iter().find(|one| one.plural == plural).unwrap();
    let table = table::single(resource, object, IncludeObject::None, false, now());
    let cells = table["rows"][0]["cells"].as_array().unwrap().iter();
    let cells: Vec<String> = cells
        .map(|cell| cell.to_string().replace('"', ""))
        .collect();
    cells.join("|")
}

/// Splits the rows of a table whose columns are separated by ` ; `.
fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    let lines = table.trim().lines();
    lines.map(|line| Vec::from_iter(line.trim().split(" ; ")).try_into().unwrap())
}

/// The plural, a JSON pointer, its value, and the table row.
const DEFAULTS: &str = r#"
    persistentvolumeclaims ; /spec/resources/requests/storage ; "1Gi" ; x|Pending||||local|<unset>|0s|Filesystem
    persistentvolumes ; /spec/csi/volumeAttributes ; {"empty":""} ; x|2Gi|RWO,RWX|Retain|Available|||<unset>||0s|Filesystem
    storageclasses ; /parameters ; {"empty":""} ; x|d.example|Delete|Immediate|false|0s
    volumeattributesclasses ; /parameters/a ; "b" ; x|d.example|0s
    csidrivers ; /spec/fsGroupPolicy ; "ReadWriteOnceWithFSType" ; x|true|false|false|<unset>|false|Persistent|0s
    csinodes ; /spec/drivers/0/nodeID ; "n" ; x|1|0s
    csistoragecapacities ; /capacity ; "2Ti" ; x|gold|2Ti
    volumeattachments ; /status ; {"attached":false} ; x|d.example|v|a1|false|0s
    statefulsets ; /spec/volumeClaimTemplates/0/spec/volumeMode ; "Filesystem" ; x|0/1|0s|c|app:1|Progressing
"#;

#[tokio::test]
async fn every_kind_gets_its_defaults_and_columns() {
    let fixture = EngineFixture::start().await;
    for [plural, pointer, value, cells] in rows(DEFAULTS) {
        let created = fixture.create(plural, sample(plural, &json!({}))).await;
        let created = created.unwrap();
        assert_eq!(created.pointer(pointer).unwrap().to_string(), value);
        let replaced = fixture.update(plural, created.clone()).await;
        assert_eq!(replaced.unwrap(), created);
        assert_eq!(row(&fixture, plural, created), cells);
    }
    let local = fixture.get("storageclasses", "local").await.unwrap();
    let cells = "local (default)|local.stoa.dev|Delete|WaitForFirstConsumer|true|0s";
    assert_eq!(row(&fixture, "storageclasses", local), cells);
    for (node, count) in [("a1", 1), ("a2", 0)] {
        let query = format!("fieldSelector=spec.nodeName={node},spec.attacher=d.example");
        let found = fixture.list("volumeattachments", &query).await.unwrap();
        assert_eq!(found.names().len(), count);
    }
}

/// The plural, a merge patch of its sample, and a part of the error.
const INVALID: &str = r#"
    persistentvolumeclaims ; {"spec":null} ; spec.resources[storage]: Required
    persistentvolumeclaims ; {"spec":{"accessModes":["Shared"]}} ; spec.accessModes: Unsupported value: "Shared"
    persistentvolumeclaims ; {"spec":{"accessModes":["ReadWriteOncePod","ReadWriteOnce"]}} ; with other access modes
    persistentvolumeclaims ; {"spec":{"resources":{"requests":{"storage":"-1"}}}} ; greater than zero
    persistentvolumeclaims ; {"spec":{"resources":{"requests":{"cpu":"1"}}}} ; requests: Unsupported value: "cpu"
    persistentvolumeclaims ; {"spec":{"resources":{"limits":{"storage":"1Mi"}}}} ; storage limit of 1Mi
    persistentvolumeclaims ; {"spec":{"volumeMode":"Raw"}} ; supported values: "Block", "Filesystem"
    persistentvolumeclaims ; {"spec":{"dataSource":{"kind":"K","name":"n"}}} ; must be 'PersistentVolumeClaim' when referencing the default apiGroup
    persistentvolumeclaims ; {"spec":{"dataSourceRef":{"apiGroup":"a.b","kind":"K","name":"n","namespace":"other"}}} ; spec.dataSourceRef.namespace: Forbidden
    persistentvolumeclaims ; {"spec":{"volumeAttributesClassName":"fast"}} ; ClassName: Forbidden
    persistentvolumeclaims ; {"spec":{"volumeName":"a/b"}} ; spec.volumeName: Invalid
    persistentvolumes ; {"spec":{"csi":null}} ; must specify a volume type
    persistentvolumes ; {"spec":{"capacity":{"storage":"large"}}} ; spec.capacity[storage]: Invalid
    persistentvolumes ; {"spec":{"hostPath":{"path":"/d"}}} ; more than 1 volume type
    persistentvolumes ; {"spec":{"csi":null,"fc":{"lun":1}}} ; use one of csi, hostPath, local, nfs
    persistentvolumes ; {"spec":{"csi":null,"nfs":{"server":"s","path":"a"}}} ; spec.nfs.path
    persistentvolumes ; {"spec":{"csi":null,"local":{"path":"/d"}}} ; requires node affinity
    persistentvolumes ; {"spec":{"csi":null,"hostPath":{"path":"/d/../e"}}} ; must not contain '..'
    persistentvolumes ; {"spec":{"csi":null,"hostPath":{"path":"/d"},"mountOptions":["ro"]}} ; spec.mountOptions: Forbidden
    persistentvolumes ; {"spec":{"csi":null,"hostPath":{"path":"/d"},"accessModes":["ReadWriteOncePod"]}} ; needs the source csi
    persistentvolumes ; {"spec":{"persistentVolumeReclaimPolicy":"Recycle"}} ; use Delete or Retain
    persistentvolumes ; {"spec":{"nodeAffinity":{"required":{"nodeSelectorTerms":[]}}}} ; at least one node selector term
    persistentvolumes ; {"spec":{"csi":{"nodeStageSecretRef":{"name":"s"}}}} ; nodeStageSecretRef.namespace: Required
    storageclasses ; {"provisioner":null} ; provisioner: Required
    storageclasses ; {"provisioner":"local.stoa.dev"} ; parameters: Forbidden
    storageclasses ; {"provisioner":"local.stoa.dev","mountOptions":["ro"]} ; mountOptions: Forbidden
    storageclasses ; {"provisioner":"local.stoa.dev","volumeBindingMode":"Immediate"} ; use WaitForFirstConsumer
    storageclasses ; {"allowedTopologies":[{"matchLabelExpressions":[{"key":"zone","values":["a","a"]}]}]} ; values[1]: Duplicate
    volumeattributesclasses ; {"parameters":null} ; at least one key/value pair
    csidrivers ; {"spec":{"fsGroupPolicy":"All"}} ; spec.fsGroupPolicy: Unsupported
    csidrivers ; {"spec":{"serviceAccountTokenInSecrets":true}} ; spec.serviceAccountTokenInSecrets: Forbidden
    csidrivers ; {"spec":{"tokenRequests":[{"audience":"a"},{"audience":"a"}]}} ; spec.tokenRequests[1].audience: Duplicate
    csinodes ; {"spec":{"drivers":[{"name":"d"}]}} ; spec.drivers[0].nodeID: Required
    csistoragecapacities ; {"capacity":"-1"} ; greater than or equal to 0
    volumeattachments ; {"spec":{"source":null}} ; persistentVolumeName: Required
    pods ; {"spec":{"volumes":[{"name":"v","persistentVolumeClaim":{}}]}} ; claimName: Required
    pods ; {"spec":{"volumes":[{"name":"v","ephemeral":{}}]}} ; volumeClaimTemplate: Required
    pods ; {"spec":{"volumes":[{"name":"v","ephemeral":{"volumeClaimTemplate":{"metadata":{"name":"n"}}}}]}} ; metadata.name: Forbidden: cannot be set
    pods ; {"spec":{"volumes":[{"name":"v","ephemeral":{}},{"name":"w","persistentVolumeClaim":{"claimName":"x-v"}}]}} ; must not reference a PVC
    statefulsets ; {"spec":{"volumeClaimTemplates":[{"metadata":{"ownerReferences":[{"kind":"Pod"}]}}]}} ; ownerReferences: Forbidden
    statefulsets ; {"spec":{"volumeClaimTemplates":null}} ; volumeMounts[0].name: Not found
    statefulsets ; {"spec":{"volumeClaimTemplates":[{"metadata":{"name":"a"}},{"metadata":{"name":"a"}}]}} ; [1].metadata.name: Duplicate
"#;

#[tokio::test]
async fn invalid_and_unsupported_fields_are_named() {
    let fixture = EngineFixture::start().await;
    let volumes = [ephemeral(&json!({"spec": claim_spec("1Gi")}))];
    let long = json!({"metadata": {"name": "p".repeat(250)}, "spec": {"volumes": volumes}});
    let long = long.to_string();
    for [plural, patch, expected] in rows(INVALID).chain([["pods", &long, "PVC name"]]) {
        let object = sample(plural, &patch.parse().unwrap());
        let failure = fixture.create(plural, object).await.unwrap_err();
        let message = failure.message();
        assert!(message.contains(expected), "{patch}: {message}");
        assert_eq!(failure.code(), 422, "{patch}");
    }
}

/// The plural, a merge patch, and a part of the error or `ok`. The rows build on each other.
const UPDATES: &str = r#"
    persistentvolumeclaims ; {"spec":{"storageClassName":"other"}} ; spec is immutable
    persistentvolumeclaims ; {"spec":{"resources":{"requests":{"storage":"2Gi"}}}} ; spec is immutable
    persistentvolumeclaims ; {"spec":{"volumeName":"a"}} ; ok
    persistentvolumeclaims ; {"spec":{"volumeName":"b"}} ; spec is immutable
    persistentvolumes ; {"spec":{"csi":{"volumeHandle":"other"}}} ; is immutable after creation
    persistentvolumes ; {"spec":{"csi":{"controllerExpandSecretRef":{"name":"a","namespace":"n"}}}} ; ok
    persistentvolumes ; {"spec":{"csi":{"controllerExpandSecretRef":{"name":"b"}}}} ; is immutable after creation
    persistentvolumes ; {"spec":{"nodeAffinity":{"required":{"nodeSelectorTerms":[{}]}}}} ; ok
    persistentvolumes ; {"spec":{"nodeAffinity":null}} ; field is immutable
    persistentvolumes ; {"spec":{"persistentVolumeReclaimPolicy":"Delete"}} ; ok
    storageclasses ; {"reclaimPolicy":"Retain"} ; field is immutable
    storageclasses ; {"allowVolumeExpansion":true} ; ok
    volumeattributesclasses ; {"parameters":{"a":"c"}} ; field is immutable
    csidrivers ; {"spec":{"attachRequired":false}} ; field is immutable
    csidrivers ; {"spec":{"podInfoOnMount":true}} ; ok
    csinodes ; {"spec":{"drivers":[{"name":"d.example","nodeID":"other"}]}} ; field is immutable
    csistoragecapacities ; {"storageClassName":"other"} ; field is immutable
    volumeattachments ; {"spec":{"nodeName":"a2"}} ; field is immutable
    statefulsets ; {"spec":{"volumeClaimTemplates":null}} ; updates to statefulset spec
"#;

#[tokio::test]
async fn immutable_fields_stay() {
    let fixture = EngineFixture::start().await;
    for [plural, ..] in rows::<4>(DEFAULTS) {
        let object = sample(plural, &json!({}));
        fixture.create(plural, object).await.unwrap();
    }
    for [plural, patch, expected] in rows(UPDATES) {
        match fixture.merge(plural, "x", "", patch.parse().unwrap()).await {
            Ok(_) => assert_eq!(expected, "ok", "{patch}"),
            Err(failure) => {
                let message = failure.message();
                assert!(message.contains(expected), "{patch}: {message}");
            }
        }
    }
}

#[tokio::test]
async fn a_replacement_keeps_the_protection_finalizer() {
    let fixture = EngineFixture::start().await;
    for (plural, finalizer) in [
        (CLAIMS, "kubernetes.io/pvc-protection"),
        ("persistentvolumes", "kubernetes.io/pv-protection"),
    ] {
        let object = sample(plural, &json!({"spec": {"storageClassName": "none"}}));
        let created = fixture.create(plural, object.clone()).await.unwrap();
        let replaced = fixture.update(plural, object).await.unwrap();
        for object in [created, replaced] {
            assert_eq!(object["metadata"]["finalizers"], json!([finalizer]));
        }
    }
}

#[tokio::test]
async fn a_restricted_pod_mounts_claims_through_its_task() {
    let fixture = EngineFixture::start().await;
    let level =
        json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    let labelled = fixture.merge("namespaces", "default", "", level).await;
    labelled.unwrap();
    let named = json!({"claimName": "shared", "readOnly": true});
    let volumes = [
        json!({"name": "data", "persistentVolumeClaim": named}),
        ephemeral(&json!({"spec": claim_spec("1Gi")})),
    ];
    let mut pod = sample("pods", &json!({"spec": {"volumes": volumes}}));
    pod["spec"]["containers"][0]["securityContext"] = json!({
        "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
    });
    fixture.create("pods", pod).await.unwrap();
    let task = fixture.get("tasks", "x").await.unwrap();
    let reference = |n: usize| &task["spec"]["volumes"][n]["persistentVolumeClaim"];
    assert_eq!(*reference(0), named);
    assert_eq!(
        *reference(1),
        json!({"claimName": "x-tmp", "ephemeral": true})
    );
}

#[test]
fn a_claim_and_a_volume_that_name_each_other_may_differ_in_class() {
    let to_claim = json!({"namespace": "default", "name": "x"});
    let claim = json!({"metadata": {"namespace": "default"}, "spec": {"storageClassName": "gold", "volumeName": "x"}});
    let claim = serde_json::from_value(sample(CLAIMS, &claim)).unwrap();
    for (reference, matches) in [(to_claim, true), (Value::Null, false)] {
        let volume = sample(
            "persistentvolumes",
            &json!({"spec": {"claimRef": reference}}),
        );
        let volume = serde_json::from_value(volume).unwrap();
        assert_eq!(
            stoa_manifests::storage::check_match(&claim, &volume).is_ok(),
            matches
        );
    }
}
