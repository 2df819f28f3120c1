//! The rules that turn objects into findings, one module for each kind or cause. They do no I/O.
//! This file has those for a Task: its state, whether it runs again, and what it waits for.
//!
//! For a pending task they come from the scheduler (`status.waiting`) and are not recomputed.

pub(crate) mod agent;
pub(crate) mod agent_group;
pub(crate) mod array;
pub(crate) mod autoscaler;
pub(crate) mod cronjob;
pub mod deletion;
pub(crate) mod framework;
pub(crate) mod hosts;
pub(crate) mod log;
pub(crate) mod log_line;
pub(crate) mod outage;
pub(crate) mod pod;
pub mod pool;
pub(crate) mod probes;
pub(crate) mod queue;
pub(crate) mod reachability;
pub(crate) mod recovery;
pub(crate) mod references;
pub(crate) mod reservation;
pub mod service;
pub(crate) mod settings;
pub(crate) mod stopped_runs;
pub(crate) mod storage;
pub(crate) mod webhook;
pub mod workload;

use jiff::Timestamp;
use serde_json::Value;
use stoa_health::{Health, UnmetDependency};
use stoa_manifests::explain::{Cause, Explanation, Refused};
use stoa_manifests::kinds::{RestartPolicy, Task, TaskStatus};
use stoa_manifests::lifecycle::{TaskState, is_outdated, should_retry};

use crate::finding::{Finding, ObjectName, Phrase, Reason, finding, phrase};
use crate::outline::ObjectOutline;

/// Formats a number with its noun: `1 Pod`, `2 Pods`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a list as `a, b, c and 2 more`.
pub(crate) fn first_names(names: &[String]) -> String {
    match names.split_at_checked(3) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

/// Returns the name that `wanted` most likely stands for: one with a typo, or with a part more or less.
pub(crate) fn nearest_name<'a>(
    wanted: &str,
    names: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let wanted = wanted.to_lowercase();
    let near = names.filter_map(|name| {
        let candidate = name.to_lowercase();
        let shared = |a: &mut dyn Iterator<Item = (u8, u8)>| a.take_while(|(a, b)| a == b).count();
        let start = shared(&mut candidate.bytes().zip(wanted.bytes()));
        let end = shared(&mut candidate.bytes().rev().zip(wanted.bytes().rev()));
        let shorter = candidate.len().min(wanted.len());
        let same = (start + end).min(shorter);
        let different = candidate.len().max(wanted.len()) - same;
        let is_near =
            (different <= 2 && same > different) || (start.max(end) == shorter && shorter > 1);
        is_near.then_some((different, name))
    });
    near.min().map(|(_, name)| name)
}

/// Returns `task/NAME`, or `pod/NAME` for the task of a Pod.
pub(crate) fn label(task: &Task) -> ObjectName {
    let name = task.metadata.name.as_deref().unwrap_or_default();
    let kind = if task.spec.pod.is_some() {
        "pod"
    } else {
        "task"
    };
    ObjectName::new(kind, name)
}

pub(crate) fn state(task: &Task) -> TaskState {
    let status = task.status.as_ref();
    status.map_or(TaskState::Pending, |status| status.state)
}

/// Returns a key that is equal for tasks that are in the same state for the same reason.
pub(crate) fn cause_key(task: &Task) -> (String, Option<String>, Option<i32>, Option<Cause>) {
    let status = task.status.clone().unwrap_or_default();
    let refusal = status
        .waiting
        .and_then(|waiting| waiting.refusals.into_iter().next());
    (
        format!("{} {}", status.state, task.spec.framework),
        status.reason,
        status.exit_code,
        refusal.map(|refused| refused.cause),
    )
}

/// Explains a task, starting with a one-line summary.
pub fn task(task: &Task) -> Vec<Finding> {
    let none = TaskStatus::default();
    let status = task.status.as_ref().unwrap_or(&none);
    let mut findings = vec![finding!(
        TaskState,
        "{subject} {state}",
        subject = label(task),
        state = headline(task, status)
    )];
    findings.extend(stopped_runs::tolerated_kill(status));

    if task.spec.pod.is_some() {
        findings.extend(status.containers.iter().filter_map(pod::container_problem));
    }
    let unmet = UnmetDependency::of_task(task);
    if let Some(first) = unmet.first() {
        findings[0] = finding!(
            UnmetDependency,
            "{subject} {first}",
            subject = label(task),
            first
        );
        findings.extend(further_dependencies(&unmet));
    } else if status.state == TaskState::Pending
        && let Some(waiting) = &status.waiting
    {
        findings.extend(details(waiting));
    }
    findings.extend(
        status
            .not_enforced
            .iter()
            .map(|limit| finding!(NotEnforced, "not enforced: {limit}", limit)),
    );
    let removals = status.removed_files.iter();
    findings.extend(
        removals
            .map(|removal| Finding::quote(Reason::FilesRemoved, &pod::one_line(&removal.message))),
    );
    findings
}

/// Describes the unmet dependencies after the first, which the summary has.
pub(crate) fn further_dependencies(unmet: &[UnmetDependency]) -> Vec<Finding> {
    const SHOWN_MAX: usize = 5;
    let further = unmet.iter().take(SHOWN_MAX).skip(1);
    let mut findings: Vec<_> = further
        .map(|dependency| finding!(UnmetDependency, "it {dependency}", dependency))
        .collect();
    if unmet.len() > SHOWN_MAX {
        let rest = Phrase::count(unmet.len() - SHOWN_MAX, "more parent");
        findings.push(finding!(Omitted, "it depends on {rest}", rest));
    }
    findings
}

/// Returns what the state of a task with this problem does not say.
pub(crate) fn health_notes(task: &Task, health: &Health, now: Timestamp) -> Vec<Finding> {
    if !health.is_problem() {
        return Vec::new();
    }
    let Some(status) = &task.status else {
        return Vec::new();
    };

    let restarts = status
        .containers
        .iter()
        .filter_map(|container| pod::restart_note(container, now));
    let mut findings: Vec<_> = restarts.collect();
    if task.spec.pod.is_some() {
        return findings;
    }
    if status.state == TaskState::Running {
        findings.extend(status.containers.iter().filter_map(pod::container_problem));
        let ready = status
            .conditions
            .iter()
            .filter(|condition| condition.kind == "Ready");
        let messages = ready.filter_map(|condition| condition.message.as_deref());
        findings.extend(messages.map(status_message));
    }
    if status.healthy == Some(false) {
        let failures = status.health_failures.unwrap_or(1);
        findings.push(finding!(
            HealthCheckFails,
            "its Mesos health check fails; consecutive failures: {failures}",
            failures
        ));
    }
    if status.state == TaskState::Pending && status.attempt > 0 {
        findings.extend(status.message.as_deref().map(status_message));
    }
    findings
}

/// Quotes the message in an object's status, as one line.
pub(crate) fn status_message(message: &str) -> Finding {
    Finding::quote(Reason::StatusMessage, &pod::one_line(message))
}

/// Formats `, but is failing (CrashLoopBackOff)`, to follow a state that looks healthy.
pub(crate) fn health_suffix(health: &Health) -> Phrase {
    let level = format!("{:?}", health.level).to_lowercase();
    if health.is_problem() {
        phrase!(", but is {level} ({reason})", level, reason = health.reason)
    } else {
        Phrase::default()
    }
}

fn headline(task: &Task, status: &TaskStatus) -> Phrase {
    let agent = status
        .agent
        .as_deref()
        .or(task.spec.agent.as_deref())
        .unwrap_or("no agent");
    match status.state {
        TaskState::Pending if task.spec.pod.as_ref().is_some_and(|pod| pod.gated) => {
            phrase!(
                "is pending: {message}",
                message = status.message.as_deref().unwrap_or_default()
            )
        }
        TaskState::Pending => match &status.waiting {
            Some(waiting) => phrase!("is pending: {summary}", summary = waiting.summary),
            None => phrase!("is pending: the scheduler has not considered it yet"),
        },
        TaskState::Staging if status.message.is_some() => phrase!(
            "is bound to agent {agent}{cause}",
            agent,
            cause = reason_suffix(status)
        ),
        TaskState::Staging => phrase!(
            "is bound to agent {agent}, which has not responded yet",
            agent
        ),
        TaskState::Starting => phrase!(
            "is being prepared by agent {agent}{cause}",
            agent,
            cause = reason_suffix(status)
        ),
        TaskState::Running => {
            let another = restart_note(task, status).unwrap_or_default();
            phrase!(
                "is running on agent {agent}{attempt}{another}",
                agent,
                attempt = attempt_suffix(status),
                another
            )
        }
        TaskState::Killing => phrase!("is being stopped on agent {agent}", agent),
        TaskState::Finished => {
            let another = restart_note(task, status).unwrap_or_default();
            phrase!(
                "succeeded on agent {agent}{attempt}{another}",
                agent,
                attempt = attempt_suffix(status),
                another
            )
        }
        TaskState::Unreachable => {
            phrase!(
                "is Unreachable on agent {agent}{cause}",
                agent,
                cause = reason_suffix(status)
            )
        }
        TaskState::Failed
        | TaskState::Killed
        | TaskState::Error
        | TaskState::Lost
        | TaskState::Dropped
        | TaskState::Gone
        | TaskState::GoneByOperator
        | TaskState::Unknown => {
            phrase!(
                "is {state}{cause}{restart}",
                state = status.state,
                cause = reason_suffix(status),
                restart = restart_suffix(task, status)
            )
        }
    }
}

fn attempt_suffix(status: &TaskStatus) -> Phrase {
    match status.attempt {
        0 => Phrase::default(),
        earlier => phrase!(" (attempt {attempt})", attempt = earlier + 1),
    }
}

fn restart_suffix(task: &Task, status: &TaskStatus) -> Phrase {
    let attempts = match status.attempt {
        0 => Phrase::default(),
        earlier => phrase!(" after {attempt} attempts", attempt = earlier + 1),
    };
    let next = match (restart_note(task, status), task.spec.restart_policy) {
        (Some(another), _) => another,
        (None, _) if task.spec.pod.is_some() => Phrase::default(),
        (None, RestartPolicy::Never) => phrase!("; it will not be restarted (restartPolicy Never)"),
        (None, RestartPolicy::OnFailure | RestartPolicy::Always) => {
            phrase!("; it will not be restarted")
        }
    };
    phrase!("{attempts}{next}", attempts, next)
}

/// Returns a suffix that says why the task will run again, if it will.
fn restart_note(task: &Task, status: &TaskStatus) -> Option<Phrase> {
    let outdated = is_outdated(&task.spec, status);
    if status.state.is_active() {
        return outdated.then_some(phrase!(
            "; the task was changed, so its process will be replaced"
        ));
    }
    // The current time affects only when a retry happens, not whether it does.
    should_retry(&task.spec, status, 0)?;
    Some(if outdated {
        phrase!("; the task was changed, so it will run again")
    } else {
        phrase!("; it will be restarted")
    })
}

/// Formats the object's conditions whose status is `False`.
pub(crate) fn false_conditions(object: &Value) -> Vec<Finding> {
    let all = ObjectOutline::read(object).status.conditions;
    let failing = all
        .iter()
        .filter(|condition| condition["status"] == "False");
    failing.map(format_condition).collect()
}

/// Formats a condition as `Ready=False Reason message`.
pub(crate) fn format_condition(condition: &Value) -> Finding {
    let text = |key: &str| condition[key].as_str().unwrap_or_default();
    let details = format!(" {} {}", text("reason"), text("message"));
    finding!(
        Condition,
        "{condition}={status}{details}",
        condition = text("type"),
        status = text("status"),
        details = details.trim_end()
    )
}

/// Formats the known parts of `: Reason, message, exit code N`.
pub fn reason_suffix(status: &TaskStatus) -> String {
    let (reason, message) = status.cause();
    // The message often includes the exit code already.
    let message = message.unwrap_or_default().to_owned();
    let exit = status.exit_code.map(|code| format!("code {code}"));
    let exit = exit
        .filter(|exit| !message.contains(exit.as_str()))
        .map(|e| format!("exit {e}"));
    let all = [reason.map(str::to_owned), Some(message), exit];
    let parts: Vec<_> = all
        .into_iter()
        .flatten()
        .filter(|part| !part.is_empty())
        .collect();
    if parts.is_empty() {
        String::new()
    } else {
        format!(": {}", parts.join(", "))
    }
}

/// Returns the findings of an explanation that follow its summary.
pub(crate) fn details(waiting: &Explanation) -> Vec<Finding> {
    let refusals = waiting.refusals.iter().map(|refused| {
        // The cause is not specific to an agent, and the summary already has the detail.
        if refused.agents == 0 && refused.detail == waiting.summary {
            return finding!(
                PlacementRefused,
                "cause: {cause}",
                cause = format!("{:?}", refused.cause)
            );
        }
        format_refusal(refused)
    });
    let end = waiting
        .waits_for
        .iter()
        .map(|end| finding!(WaitsFor, "waits for: {end}", end));
    let start = waiting.earliest_start.iter().map(|start| {
        finding!(
            ExpectedStart,
            "expected to start at {start}, if tasks run as long as they declare and none arrives \
             that is served first",
            start
        )
    });
    let notes = waiting
        .notes
        .iter()
        .map(|note| Finding::quote(Reason::SchedulerNote, note));

    refusals.chain(end).chain(start).chain(notes).collect()
}

fn format_refusal(refused: &Refused) -> Finding {
    let Refused {
        agents,
        examples,
        cause,
        detail,
    } = refused;
    if *agents == 0 {
        // The cause is not specific to an agent, e.g. a quota.
        return finding!(
            PlacementRefused,
            "{cause}: {detail}",
            cause = format!("{cause:?}"),
            detail
        );
    }

    let noun = if *agents == 1 { "agent" } else { "agents" };
    let more = usize::try_from(*agents).is_ok_and(|agents| agents > examples.len());
    let names = match (examples.is_empty(), more) {
        (true, _) => Phrase::default(),
        (false, true) => phrase!(" ({examples}, ...)", examples = examples.join(", ")),
        (false, false) => phrase!(" ({examples})", examples = examples.join(", ")),
    };
    finding!(
        PlacementRefused,
        "{agents} {noun}{names}: {cause}: {detail}",
        agents,
        noun,
        names,
        cause = format!("{cause:?}"),
        detail
    )
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::TaskSpec;

    use super::*;

    fn in_state(state: TaskState, change: impl FnOnce(&mut TaskStatus)) -> Vec<String> {
        let mut object = Task::new("t", TaskSpec::default());
        let mut status = TaskStatus {
            state,
            agent: Some("a1".into()),
            ..TaskStatus::default()
        };
        change(&mut status);
        object.status = Some(status);
        crate::lines(&task(&object))
    }

    #[test]
    fn pending_task_shows_the_scheduler_explanation() {
        let lines = in_state(TaskState::Pending, |status| {
            status.waiting = Some(Explanation {
                summary: "needs 1000 cpus, the largest agent has 8".into(),
                waits_for: Some("a larger agent".into()),
                refusals: vec![Refused {
                    agents: 5,
                    examples: vec!["a1".into(), "a2".into()],
                    cause: Cause::TooLarge,
                    detail: "needs 1000 cpus, 8 there".into(),
                }],
                notes: vec!["served first: pool b (smaller weighted share)".into()],
                ..Explanation::default()
            });
        });
        assert_eq!(
            lines,
            [
                "task/t is pending: needs 1000 cpus, the largest agent has 8",
                "5 agents (a1, a2, ...): TooLarge: needs 1000 cpus, 8 there",
                "waits for: a larger agent",
                "served first: pool b (smaller weighted share)",
            ]
        );
    }

    #[test]
    fn starting_task_shows_what_it_waits_for() {
        let lines = in_state(TaskState::Starting, |status| {
            status.message = Some("waiting for the ConfigMap \"c\"".into());
        });
        let expected = "task/t is being prepared by agent a1: waiting for the ConfigMap \"c\"";
        assert_eq!(lines, [expected]);
    }

    #[test]
    fn a_removal_of_files_is_shown() {
        let lines = in_state(TaskState::Finished, |status| {
            let removal = serde_json::json!([
                {"kind": "Logs", "at": "2027-01-01T00:00:00Z", "message": "the agent removed"}
            ]);
            status.removed_files = serde_json::from_value(removal).unwrap();
        });
        assert_eq!(lines[1..], ["the agent removed"]);
    }

    #[test]
    fn every_state_has_its_own_explanation() {
        for state in TaskState::ALL {
            let lines = in_state(state, |_| {});
            assert!(
                lines[0].starts_with("task/t ") && lines[0].len() > 12,
                "{lines:?}"
            );
        }
        let failed = in_state(TaskState::Failed, |status| {
            status.exit_code = Some(3);
            status.reason = Some("Exited".into());
            status.message = Some("command ended with exit code 3".into());
        });
        assert_eq!(
            failed,
            [
                "task/t is Failed: Exited, command ended with exit code 3; it will not be \
                 restarted (restartPolicy Never)"
            ]
        );
    }
}
