//! The health of Pods and Tasks. `@S` is second S of the test, and the present is second 1000.

use serde_json::Value;

use super::*;
use crate::workload::fixtures::rows;

fn health(kind: &str, fields: &str) -> String {
    let mut parts = fields.split('@');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let digits = part
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(part.len());
        let time = Timestamp::from_second(part[..digits].parse().unwrap()).unwrap();
        text += &format!("'{time}'{}", &part[digits..]);
    }
    let yaml = format!("{{{kind}, metadata: {{}}, {text}}}");
    let object: Value = stoa_manifests::decode::parse_value(yaml.as_bytes()).unwrap();
    let now = Timestamp::from_second(1_000).unwrap();
    crate::of_object(&object, now).unwrap().to_string()
}

const POD: &str = "apiVersion: v1, kind: Pod";
const TASK: &str = "apiVersion: stoa.dev/v1, kind: Task";

/// Ready, restarts, state, the previous end, and health.
const CONTAINERS: &str = "
    true | 0 | running: {startedAt: @1} | | Healthy
    false | 0 | running: {startedAt: @1} | | Degraded:NotReady
    false | 0 | waiting: {reason: ContainerCreating} | | Degraded:NotReady
    false | 0 | waiting: {reason: ErrImagePull} | | Failing:ImagePullBackOff
    false | 0 | waiting: {reason: CreateContainerConfigError} | | Failing:CreateContainerConfigError
    false | 1 | waiting: {reason: CrashLoopBackOff} | exitCode: 0 | Failing:CrashLoopBackOff
    false | 1 | waiting: {reason: CrashLoopBackOff} | exitCode: 137, reason: OOMKilled | Failing:OOMKilled
    false | 0 | terminated: {exitCode: 1, reason: Error} | | Failing:Error
    true | 1 | running: {startedAt: @990} | startedAt: @980, finishedAt: @990 | Degraded:Restarted
    true | 3 | running: {startedAt: @990} | startedAt: @980, finishedAt: @989 | Degraded:Restarted
    false | 2 | terminated: {exitCode: 1, reason: Error} | reason: AgentStopped | Failing:Error
    true | 2 | running: {startedAt: @990} | startedAt: @600, finishedAt: @601 | Failing:CrashLoopBackOff
    true | 2 | running: {startedAt: @940} | startedAt: @900, finishedAt: @901 | Healthy
    true | 2 | running: {startedAt: @700} | startedAt: @400, finishedAt: @690 | Failing:CrashLoopBackOff
    true | 9 | running: {startedAt: @700} | startedAt: @1, finishedAt: @700 | Degraded:Restarted
    true | 2 | running: {startedAt: @990} | finishedAt: @990, reason: ContainerStatusUnknown | Healthy";

#[test]
fn a_pod_and_its_task_have_the_same_health() {
    for [ready, restarts, state, end, expected] in rows(CONTAINERS) {
        let last = if end.is_empty() {
            String::new()
        } else {
            format!("terminated: {{{end}}}")
        };
        let all = format!(
            "[{{name: c, ready: {ready}, restartCount: {restarts}, state: {{{state}}}, lastState: {{{last}}}}}]"
        );
        let is_ready = if ready == "true" { "True" } else { "False" };
        let conditions = format!("[{{type: Ready, status: '{is_ready}'}}]");
        let pod = format!(
            "status: {{startTime: @0, conditions: {conditions}, containerStatuses: {all}}}"
        );
        let task =
            format!("spec: {{}}, status: {{state: Running, boundAt: @0, containers: {all}}}");
        assert_eq!(
            [health(POD, &pod), health(TASK, &task)],
            [expected; 2],
            "{all}"
        );
    }
}

#[test]
fn the_state_of_a_pod_decides_before_its_containers_run() {
    let table = "
        startTime: @990 | Progressing
        phase: Succeeded | Completed
        phase: Failed, reason: Evicted | Failing:Evicted
        conditions: [{type: PodScheduled, status: 'False', reason: Unschedulable}] | Degraded:Unschedulable
        conditions: [{type: PodScheduled, status: 'False', reason: SchedulingGated}] | Stopped
        conditions: [{type: Ready, status: 'False', reason: NodeNotReady}] | Failing:Unreachable";
    for [status, expected] in rows(table) {
        assert_eq!(health(POD, &format!("status: {{{status}}}")), expected);
    }
}

#[test]
fn a_task_without_containers_has_the_health_of_its_state() {
    let table = "
        state: Running | Healthy
        state: Running, ready: false, boundAt: @990 | Progressing
        state: Running, ready: false, boundAt: @0 | Degraded:NotReady
        state: Running, healthy: false | Failing:Unhealthy
        state: Killed, healthy: false | Failing:Unhealthy
        state: Killed | Stopped
        state: Killed, reason: AgentRebooted | Failing:AgentRebooted
        state: Running, attempt: 3, process: {since: 0}, startedAt: @900 | Degraded:Restarted
        state: Running, attempt: 1, process: {since: 0}, startedAt: @900 | Healthy
        state: Running, attempt: 3, process: {since: 3}, startedAt: @999 | Healthy
        state: Pending, attempt: 1, notBefore: @1001 | Failing:CrashLoopBackOff
        state: Pending, notBefore: @9, waiting: {summary: s, refusals: [{agents: 1, cause: TooLarge, detail: d}]} | Degraded:Unschedulable
        state: Failed, reason: CommandFailed | Failing:CommandFailed
        state: Lost | Failing:Lost
        state: Finished | Completed";
    for [status, expected] in rows(table) {
        let fields = format!("spec: {{}}, status: {{{status}}}");
        assert_eq!(health(TASK, &fields), expected, "{status}");
    }
}
