//! What is said about a claim that is not bound, and about a PersistentVolume without its claim.

use serde::de::DeserializeOwned;

use super::*;
use crate::finding::text_of;
use crate::workload::fixtures::rows;

fn parse<K: DeserializeOwned>(yaml: &str) -> K {
    let value = stoa_manifests::decode::parse_value(format!("{{{yaml}}}").as_bytes());
    serde_json::from_value(value.unwrap()).unwrap()
}

fn claim(spec: &str) -> PersistentVolumeClaim {
    let metadata = "metadata: {name: c, namespace: app, uid: u}";
    parse(&format!(
        "{metadata}, spec: {{resources: {{requests: {{storage: 2Gi}}}}, {spec}}}"
    ))
}

fn offered(name: &str, spec: &str) -> PersistentVolume {
    parse(&format!("metadata: {{name: {name}}}, spec: {{{spec}}}"))
}

#[test]
fn an_unbound_claim_is_explained_by_its_class() {
    let table = "
        | | no StorageClass was the default
        storageClassName: '' | | its storageClassName is empty
        storageClassName: s | | storageclass/s does not exist
        storageClassName: s | provisioner: local.stoa.dev |
        storageClassName: s, accessModes: [ReadWriteMany] | provisioner: local.stoa.dev | it needs access from many agents
        storageClassName: s | provisioner: kubernetes.io/no-provisioner | provisions no volumes
        storageClassName: s | provisioner: csi.example.com | waits for the provisioner csi.example.com
        storageClassName: s | provisioner: csi.example.com, volumeBindingMode: WaitForFirstConsumer |";
    for [spec, class, expected] in rows(table) {
        let class: Option<StorageClass> = (!class.is_empty()).then(|| parse(class));
        let problem = provisioning_problem(&claim(spec), class.as_ref());
        assert_eq!(problem.is_none(), expected.is_empty(), "{spec} {problem:?}");
        assert!(text_of(problem).contains(expected), "{spec}");
    }
}

#[test]
fn volumes_that_do_not_match_are_grouped_by_reason() {
    let mut volumes = vec![
        offered("a", "capacity: {storage: 1Gi}"),
        offered("b", "capacity: {storage: 1Gi}"),
        offered("taken", "claimRef: {name: other}"),
    ];
    let expected = [
        "no PersistentVolume matches it",
        "  pv/taken belongs to another claim",
        "  pv/a is too small, like 1 more",
    ];
    assert_eq!(
        crate::lines(&mismatches(&claim(""), &volumes).unwrap()),
        expected
    );
    let named = |volume| named_volume_problem(&claim("volumeName: a"), volume).unwrap();
    assert_eq!(named(volumes.first()), "pv/a is too small");
    assert_eq!(named(None), "pv/a does not exist");
    volumes.push(offered("large", "capacity: {storage: 2Gi}"));
    assert_eq!(mismatches(&claim(""), &volumes), None);
}

#[test]
fn a_released_volume_says_what_happens_to_its_data() {
    let table = "
        Retain | pv.kubernetes.io/provisioned-by: p | to delete it with its data, set
        Delete | pv.kubernetes.io/provisioned-by: p | it is removed once p has deleted its data
        Delete | | no provisioner created it";
    for [policy, annotations, expected] in rows(table) {
        let lines = persistent_volume(&parse(&format!(
            "metadata: {{name: v, annotations: {{{annotations}}}}}, status: {{phase: Released}}, \
             spec: {{claimRef: {{namespace: app, name: c}}, persistentVolumeReclaimPolicy: {policy}}}"
        )));
        assert_eq!(lines[0], "pv/v is Released: its claim app/c was deleted");
        assert!(
            lines.last().unwrap().text().starts_with(expected),
            "{lines:?}"
        );
    }
}

#[test]
fn only_placed_tasks_keep_a_deleted_claim() {
    let tasks = [
        ("Pending", "c"),
        ("Running", "c"),
        ("Finished", "c"),
        ("Running", "other"),
    ];
    let tasks = tasks.map(|(state, claim)| {
        parse::<Task>(&format!(
            "metadata: {{}}, status: {{state: {state}}}, \
             spec: {{framework: f, volumes: [{{name: v, persistentVolumeClaim: {{claimName: {claim}}}}}]}}"
        ))
    });
    assert_eq!(users(&claim(""), &tasks), [&tasks[0], &tasks[1]]);
    let deleted = parse("metadata: {name: c, deletionTimestamp: '2030-01-01T00:00:00Z'}");
    assert_eq!(users(&deleted, &tasks), [&tasks[1]]);
    assert_eq!(claim_state(&deleted), "pvc/c is being deleted");
}

#[test]
fn only_the_latest_event_about_a_binding_counts() {
    let event = |reason: &str, second: u8| {
        parse::<Event>(&format!(
            "reason: {reason}, message: m, lastTimestamp: '2030-01-01T00:00:0{second}Z'"
        ))
    };
    let after = |second| {
        reported_problem(vec![
            event(FAILED_BINDING, second),
            event("WaitForFirstConsumer", 2),
        ])
    };
    assert_eq!(after(1), Some(Vec::new()));
    assert_eq!(after(3).unwrap(), ["last FailedBinding event: m"]);
    assert_eq!(reported_problem(vec![event("Other", 1)]), None);
}
