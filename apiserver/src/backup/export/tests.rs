//! Which objects are exported, and with which fields.

use super::*;

fn yaml(text: &str) -> Value {
    stoa_manifests::decode::parse_value(format!("---\n{{{text}}}").as_bytes()).unwrap()
}

fn rows(table: &str) -> impl Iterator<Item = (ExportedResource<'_>, Value, &str)> {
    table.trim().lines().map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let mut object = yaml(cells[1]);
        metadata::map_mut(&mut object);
        (cells[0].split_once('/').unwrap(), object, cells[2])
    })
}

#[test]
fn derived_and_finished_objects_are_left_out() {
    let table = "
        /pods | metadata: {ownerReferences: [{controller: true}]} | Derived
        /pods | status: {phase: Succeeded} | Finished
        /pods | status: {phase: Running} | RunsAgain
        batch/jobs | status: {conditions: [{type: Failed, status: 'True'}]} | Finished
        batch/jobs | status: {conditions: [{type: Suspended, status: 'True'}]} | RunsAgain
        stoa.dev/tasks | spec: {pod: {}} | Derived
        stoa.dev/tasks | spec: {framework: f}, status: {state: Finished} | Finished
        stoa.dev/tasks | spec: {framework: f, restartPolicy: Always}, status: {state: Failed} | RunsAgain
        stoa.dev/frameworks | metadata: {name: pods.a}, spec: {pool: a} | Derived
        /persistentvolumeclaims | metadata: {ownerReferences: [{controller: true, kind: StatefulSet}]} | Include
        /persistentvolumeclaims | metadata: {ownerReferences: [{controller: true, kind: Pod}]} | Derived
        /secrets | metadata: {ownerReferences: [{controller: true}]} | Include
        /serviceaccounts | metadata: {name: default} | Derived
        /serviceaccounts | metadata: {name: default}, imagePullSecrets: [{name: a}] | Include
        stoa.dev/runhistories | metadata: {name: tasks} | Finished
        /endpoints | metadata: {name: external} | Include
        example.com/events | metadata: {ownerReferences: [{kind: Other}]} | Include";
    for (resource, object, expected) in rows(table) {
        assert_eq!(
            format!("{:?}", classify(resource, &object)),
            expected,
            "{object}"
        );
    }
}

#[test]
fn a_snapshot_names_what_a_user_would_miss() {
    let upload = format!("files-{}", "0".repeat(40));
    let annotated = format!("metadata: {{name: p, annotations: {{a: {upload}}}}}");
    let mut export = NamespaceExport::default();
    export.add(("", "pods"), "p", yaml(&annotated));
    export.add(("", "secrets"), "s", Value::Null);
    export.add((GROUP, "volumes"), "v", yaml("metadata: {name: v}"));
    let ended = yaml("metadata: {name: e}, status: {phase: Failed}");
    export.add(("", "pods"), "e", ended);
    let stored = KvItem {
        key: uploads::key("n", &upload),
        value: bytes::Bytes::new(),
        create_revision: 0,
        mod_revision: 0,
        version: 0,
    };
    export.omit_files("n", &[stored]);

    let upload = format!("uploads/{upload}");
    let expected = ["results/e", "secrets/s", &upload, "volumes/v"];
    assert_eq!(Vec::from_iter(export.omitted.into_keys()), expected);
}

#[test]
fn added_fields_are_removed() {
    let table = "
        /services | spec: {clusterIP: 10.96.0.9, ports: [{port: 1, nodePort: 30001}]} | spec: {ports: [{port: 1}]}
        /services | spec: {clusterIP: None} | spec: {clusterIP: None}
        stoa.dev/tasks | spec: {after: {success: [a, b]}}, status: {conditions: [{type: 'AfterSuccess:task/a', status: 'True', reason: Met}]} | spec: {after: {success: [b]}}
        batch/jobs | spec: {}, metadata: {annotations: {stoa.dev/after-end: a}}, status: {conditions: [{type: 'AfterEnd:job/a', status: 'True', reason: Met}]} | spec: {}
        /pods | spec: {nodeName: a}, status: {}, metadata: {uid: u} | spec: {}
        /pods | spec: {nodeName: a}, metadata: {managedFields: [{fieldsV1: {'f:spec': {'f:nodeName': {}}}}]} | spec: {nodeName: a}
        batch/jobs | spec: {selector: {}}, metadata: {labels: {controller-uid: u}} | spec: {}
        /persistentvolumeclaims | spec: {volumeName: v}, metadata: {annotations: {pv.kubernetes.io/bind-completed: x}} | spec: {}";
    for (resource, object, expected) in rows(table) {
        let expected = yaml(&format!("metadata: {{}}, {expected}"));
        assert_eq!(manifest::from_stored(resource, object), expected);
    }
}
