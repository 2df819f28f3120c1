//! Which objects are listed, in which groups, and in which order.

use super::*;
use crate::workload::fixtures::read;

const CRASH: &str =
    "state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 1}}";
const NO_IMAGE: &str = "image: i, state: {waiting: {reason: ErrImagePull}}";
const FAILED: &str = "conditions: [{type: Failed, status: 'True', reason: BackoffLimitExceeded}]";

/// An object's name is also its uid. `owner` is `Kind/name`, or empty.
fn metadata(name: &str, owner: &str, day: u8) -> String {
    let owner = owner.split_once('/');
    let owner = owner.map(|(kind, uid)| format!("{{kind: {kind}, uid: {uid}, controller: true}}"));
    format!(
        "metadata: {{name: {name}, uid: {name}, namespace: ns, creationTimestamp: '2026-01-0{day}T00:00:00Z', ownerReferences: [{}]}}",
        owner.unwrap_or_default()
    )
}

fn pod(name: &str, owner: &str, phase: &str, container: &str) -> Pod {
    read(&format!(
        "{{{}, status: {{phase: {phase}, conditions: [{{type: PodScheduled, status: 'True'}}], containerStatuses: [{{name: c, {container}}}]}}}}",
        metadata(name, owner, 1)
    ))
}

fn workloads() -> Vec<WorkloadView> {
    let workloads = [
        ("Deployment", "a", "", 1, ""),
        ("ReplicaSet", "a-1", "Deployment/a", 1, ""),
        ("StatefulSet", "b", "", 1, ""),
        (
            "Deployment",
            "quota",
            "",
            1,
            "conditions: [{type: ReplicaFailure, status: 'True', reason: FailedCreate}]",
        ),
        ("Job", "old", "CronJob/c", 1, FAILED),
        (
            "Job",
            "new",
            "CronJob/c",
            2,
            "conditions: [{type: Complete, status: 'True'}]",
        ),
    ];
    let workloads = workloads.map(|(kind, name, owner, day, status)| {
        read(&format!(
            "{{kind: {kind}, {}, status: {{{status}}}}}",
            metadata(name, owner, day)
        ))
    });
    workloads.into()
}

#[test]
fn evictions_are_listed_if_they_recur() {
    for (minutes, count) in [(&[59][..], 0), (&[10, 59], 0), (&[50, 59], 1)] {
        let mut groups =
            ProblemGroups::new(workloads(), None, "2026-01-09T01:00:00Z".parse().unwrap());
        for minute in minutes {
            let conditions = format!(
                "[{{type: Ready, status: 'False', lastTransitionTime: '2026-01-09T00:{minute}:00Z'}}]"
            );
            let metadata = metadata(&format!("p{minute}"), "ReplicaSet/a-1", 1);
            groups.add_pod(read(&format!(
                "{{{metadata}, status: {{phase: Failed, reason: Evicted, conditions: {conditions}}}}}"
            )));
        }
        assert_eq!(groups.into_sorted().len(), count, "{minutes:?}");
    }
}

#[test]
fn a_host_that_lacks_an_account_is_named_once_for_tasks_and_pods() {
    let mut groups = ProblemGroups::new(Vec::new(), None, "2026-01-09T01:00:00Z".parse().unwrap());
    let run = "{digest: d, resources: {}, since: 0, account: ann}";
    let pod = "pod: {uid: u, serviceAccountName: default, dnsPolicy: Default}";
    for (name, spec) in [("fit", ""), ("array-0", pod)] {
        groups.add_task(read(&format!(
            "{{{}, spec: {{agent: h2, {spec}}}, status: {{state: Failed, reason: AccountMissing, process: {run}}}}}",
            metadata(name, "", 1)
        )));
    }

    let all = groups.into_sorted();
    assert_eq!((all.len(), all[0].count), (1, 2));
    let ProblemExample::Findings(lines) = &all[0].example else {
        panic!("{all:?}");
    };
    assert!(lines[0].text().starts_with("agent h2 had no account ann"));
}

fn listed(resource: Option<&str>) -> Vec<String> {
    let now = "2026-01-09T00:00:00Z".parse().unwrap();
    let mut groups = ProblemGroups::new(workloads(), resource, now);
    let crashing = pod("a-1-x", "ReplicaSet/a-1", "Running", CRASH);
    (0..3_000).for_each(|_| groups.add_pod(crashing.clone()));
    for (name, owner, phase, container) in [
        ("b-0", "StatefulSet/b", "Running", CRASH),
        ("b-1", "StatefulSet/b", "Pending", NO_IMAGE),
        ("bare", "", "Pending", NO_IMAGE),
        (
            "evicted",
            "ReplicaSet/a-1",
            "Failed",
            "state: {terminated: {exitCode: 137}}",
        ),
        (
            "old-x",
            "Job/old",
            "Failed",
            "state: {terminated: {exitCode: 1}}",
        ),
        ("slow", "", "Running", "state: {running: {}}"),
    ] {
        groups.add_pod(pod(name, owner, phase, container));
    }
    for (name, day) in [("t1", 9), ("t2", 9), ("t3", 1)] {
        let status = format!("state: Failed, finishedAt: '2026-01-0{day}T00:00:00.000000Z'");
        groups.add_task(read(&format!(
            "{{{}, spec: {{}}, status: {{{status}}}}}",
            metadata(name, "", 1)
        )));
    }
    groups.add_workloads();
    let all = groups.into_sorted().into_iter();
    all.map(|group| {
        format!(
            "{} {} {}",
            group.health,
            group.count,
            Vec::from_iter(group.subjects.iter().map(ToString::to_string)).join(" ")
        )
    })
    .collect()
}

#[test]
fn present_problems_are_grouped_by_cause_and_the_worst_is_first() {
    assert_eq!(
        listed(None),
        [
            "Failing:CrashLoopBackOff 3000 deployment/a",
            "Failing:ImagePullBackOff 2 pod/bare statefulset/b",
            "Failing:Failed 2 task/t1 task/t2",
            "Failing:FailedCreate 1 deployment/quota",
            "Failing:CrashLoopBackOff 1 statefulset/b",
            "Degraded:NotReady 1 pod/slow",
        ]
    );
}

#[test]
fn a_kind_has_its_own_problems_and_those_of_its_pods() {
    let expected = [
        "Failing:CrashLoopBackOff 3000 deployment/a",
        "Failing:FailedCreate 1 deployment/quota",
    ];
    assert_eq!(listed(Some("deployments")), expected);
}

#[test]
fn a_deployment_is_listed_while_its_replica_set_is_rejected() {
    for (condition, expected) in [
        ("status: 'False', reason: ReplicaSetCreateError", 1),
        ("status: 'True', reason: NewReplicaSetCreated", 0),
    ] {
        let workload: WorkloadView = read(&format!(
            "{{kind: Deployment, {}, status: {{conditions: [{{type: Progressing, {condition}}}]}}}}",
            metadata("a", "", 1)
        ));
        let now = "2026-01-09T00:00:00Z".parse().unwrap();
        let mut groups = ProblemGroups::new(vec![workload], None, now);
        groups.add_workloads();
        assert_eq!(groups.into_sorted().len(), expected, "{condition}");
    }
}
