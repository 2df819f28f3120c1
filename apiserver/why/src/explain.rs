//! Human-readable explanations of an object's state, for `stoa why`, `describe` and the progress
//! output of `up`.
//!
//! For a pending task they come from the scheduler (`status.waiting`) and are not recomputed.

pub(crate) mod agent;
pub(crate) mod agent_group;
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

use health::{Health, UnmetDependency};
use jiff::Timestamp;
use manifests::explain::{Cause, Explanation, Refused};
use manifests::kinds::{RestartPolicy, Task, TaskStatus};
use manifests::lifecycle::{TaskState, is_outdated, should_retry};
use serde_json::Value;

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
        let own = name.to_lowercase();
        let shared = |a: &mut dyn Iterator<Item = (u8, u8)>| a.take_while(|(a, b)| a == b).count();
        let start = shared(&mut own.bytes().zip(wanted.bytes()));
        let end = shared(&mut own.bytes().rev().zip(wanted.bytes().rev()));
        let shorter = own.len().min(wanted.len());
        let same = (start + end).min(shorter);
        let different = own.len().max(wanted.len()) - same;
        let is_near =
            (different <= 2 && same > different) || (start.max(end) == shorter && shorter > 1);
        is_near.then_some((different, name))
    });
    near.min().map(|(_, name)| name)
}

/// Returns `task/NAME`, or `pod/NAME` for the task of a Pod.
pub(crate) fn label(task: &Task) -> String {
    let name = task.metadata.name.as_deref().unwrap_or_default();
    match task.spec.pod {
        Some(_) => format!("pod/{name}"),
        None => format!("task/{name}"),
    }
}

pub(crate) fn state(task: &Task) -> TaskState {
    let status = task.status.as_ref();
    status.map_or(TaskState::Pending, |status| status.state)
}

/// Returns a key that is equal for tasks that are in the same state for the same reason.
pub(crate) fn cause_key(task: &Task) -> (String, Option<String>, Option<i32>, Option<Cause>) {
    let status = task.status.clone().unwrap_or_default();
    let refusal = status.waiting.and_then(|it| it.refusals.into_iter().next());
    (
        format!("{} {}", status.state, task.spec.framework),
        status.reason,
        status.exit_code,
        refusal.map(|refused| refused.cause),
    )
}

/// Explains a task, starting with a one-line summary.
pub fn task(task: &Task) -> Vec<String> {
    let none = TaskStatus::default();
    let status = task.status.as_ref().unwrap_or(&none);
    let mut lines = vec![format!("{} {}", label(task), headline(task, status))];
    lines.extend(stopped_runs::tolerated_kill(status));
    if task.spec.pod.is_some() {
        lines.extend(status.containers.iter().filter_map(pod::container_problem));
    }
    let unmet = UnmetDependency::of_task(task);
    if let Some(first) = unmet.first() {
        lines[0] = format!("{} {first}", label(task));
        lines.extend(further_dependencies(&unmet));
    } else if status.state == TaskState::Pending
        && let Some(waiting) = &status.waiting
    {
        lines.extend(details(waiting));
    }
    lines.extend(
        status
            .not_enforced
            .iter()
            .map(|limit| format!("not enforced: {limit}")),
    );
    lines
}

/// Describes the unmet dependencies after the first, which the summary has.
pub(crate) fn further_dependencies(unmet: &[UnmetDependency]) -> Vec<String> {
    const SHOWN_MAX: usize = 5;
    let further = unmet.iter().take(SHOWN_MAX).skip(1);
    let mut lines: Vec<_> = further.map(|one| format!("it {one}")).collect();
    if unmet.len() > SHOWN_MAX {
        let rest = count(unmet.len() - SHOWN_MAX, "more parent");
        lines.push(format!("it depends on {rest}"));
    }
    lines
}

/// Returns what the state of a task with this problem does not say.
pub(crate) fn health_notes(task: &Task, health: &Health, now: Timestamp) -> Vec<String> {
    let Some(status) = task.status.as_ref().filter(|_| health.is_problem()) else {
        return Vec::new();
    };
    let restarts = status
        .containers
        .iter()
        .filter_map(|one| pod::restart_note(one, now));
    let mut lines: Vec<_> = restarts.collect();
    if task.spec.pod.is_some() {
        return lines;
    }
    if status.state == TaskState::Running {
        lines.extend(status.containers.iter().filter_map(pod::container_problem));
        let ready = status.conditions.iter().filter(|one| one.kind == "Ready");
        lines.extend(ready.filter_map(|one| one.message.as_deref().map(pod::one_line)));
    }
    if status.healthy == Some(false) {
        let failures = status.health_failures.unwrap_or(1);
        lines.push(format!(
            "its Mesos health check fails; consecutive failures: {failures}"
        ));
    }
    if status.state == TaskState::Pending && status.attempt > 0 {
        lines.extend(status.message.as_deref().map(pod::one_line));
    }
    lines
}

/// Formats `, but is failing (CrashLoopBackOff)`, to follow a state that looks healthy.
pub(crate) fn health_suffix(health: &Health) -> String {
    let level = format!("{:?}", health.level).to_lowercase();
    if health.is_problem() {
        format!(", but is {level} ({})", health.reason)
    } else {
        String::new()
    }
}

fn headline(task: &Task, status: &TaskStatus) -> String {
    let agent = status
        .agent
        .as_deref()
        .or(task.spec.agent.as_deref())
        .unwrap_or("no agent");
    match status.state {
        TaskState::Pending if task.spec.pod.as_ref().is_some_and(|pod| pod.gated) => {
            format!(
                "is pending: {}",
                status.message.as_deref().unwrap_or_default()
            )
        }
        TaskState::Pending => match &status.waiting {
            Some(waiting) => format!("is pending: {}", waiting.summary),
            None => "is pending: the scheduler has not considered it yet".to_owned(),
        },
        TaskState::Staging => format!("is bound to agent {agent}, which has not responded yet"),
        TaskState::Starting => format!(
            "is being prepared by agent {agent}{}",
            reason_suffix(status)
        ),
        TaskState::Running => {
            let another = restart_note(task, status).unwrap_or_default();
            format!(
                "is running on agent {agent}{}{another}",
                attempt_suffix(status)
            )
        }
        TaskState::Killing => format!("is being stopped on agent {agent}"),
        TaskState::Finished => {
            let another = restart_note(task, status).unwrap_or_default();
            format!(
                "succeeded on agent {agent}{}{another}",
                attempt_suffix(status)
            )
        }
        TaskState::Unreachable => {
            format!("is Unreachable on agent {agent}{}", reason_suffix(status))
        }
        TaskState::Failed
        | TaskState::Killed
        | TaskState::Error
        | TaskState::Lost
        | TaskState::Dropped
        | TaskState::Gone
        | TaskState::GoneByOperator
        | TaskState::Unknown => {
            format!(
                "is {}{}{}",
                status.state,
                reason_suffix(status),
                restart_suffix(task, status)
            )
        }
    }
}

fn attempt_suffix(status: &TaskStatus) -> String {
    match status.attempt {
        0 => String::new(),
        earlier => format!(" (attempt {})", earlier + 1),
    }
}

fn restart_suffix(task: &Task, status: &TaskStatus) -> String {
    let attempts = match status.attempt {
        0 => String::new(),
        earlier => format!(" after {} attempts", earlier + 1),
    };
    let next = match (restart_note(task, status), task.spec.restart_policy) {
        (Some(another), _) => another,
        (None, _) if task.spec.pod.is_some() => "",
        (None, RestartPolicy::Never) => "; it will not be restarted (restartPolicy Never)",
        (None, RestartPolicy::OnFailure | RestartPolicy::Always) => "; it will not be restarted",
    };
    format!("{attempts}{next}")
}

/// Returns a suffix that says why the task will run again, if it will.
fn restart_note(task: &Task, status: &TaskStatus) -> Option<&'static str> {
    let outdated = is_outdated(&task.spec, status);
    if status.state.is_active() {
        return outdated.then_some("; the task was changed, so its process will be replaced");
    }
    // The current time affects only when a retry happens, not whether it does.
    should_retry(&task.spec, status, 0)?;
    Some(if outdated {
        "; the task was changed, so it will run again"
    } else {
        "; it will be restarted"
    })
}

/// Formats the object's conditions whose status is `False`.
pub(crate) fn false_conditions(object: &Value) -> Vec<String> {
    let all = ObjectOutline::read(object).status.conditions;
    let failing = all
        .iter()
        .filter(|condition| condition["status"] == "False");
    failing.map(format_condition).collect()
}

/// Formats a condition as `Ready=False Reason message`.
pub(crate) fn format_condition(condition: &Value) -> String {
    let text = |key: &str| condition[key].as_str().unwrap_or_default();
    let line = format!(
        "{}={} {} {}",
        text("type"),
        text("status"),
        text("reason"),
        text("message")
    );
    line.trim_end().to_owned()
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

/// Returns the lines of an explanation that follow its summary.
pub(crate) fn details(waiting: &Explanation) -> Vec<String> {
    let refusals = waiting.refusals.iter().map(|refused| {
        // The cause is not specific to an agent, and the summary already has the detail.
        if refused.agents == 0 && refused.detail == waiting.summary {
            return format!("cause: {:?}", refused.cause);
        }
        format_refusal(refused)
    });
    let end = waiting
        .waits_for
        .iter()
        .map(|end| format!("waits for: {end}"));
    let start = waiting.earliest_start.iter().map(|start| {
        format!("expected to start at {start}, if tasks run as long as they declare and none arrives that is served first")
    });
    refusals
        .chain(end)
        .chain(start)
        .chain(waiting.notes.iter().cloned())
        .collect()
}

fn format_refusal(refused: &Refused) -> String {
    let Refused {
        agents,
        examples,
        cause,
        detail,
    } = refused;
    if *agents == 0 {
        // The cause is not specific to an agent, e.g. a quota.
        return format!("{cause:?}: {detail}");
    }
    let noun = if *agents == 1 { "agent" } else { "agents" };
    let more = usize::try_from(*agents).is_ok_and(|agents| agents > examples.len());
    let names = match (examples.is_empty(), more) {
        (true, _) => String::new(),
        (false, true) => format!(" ({}, ...)", examples.join(", ")),
        (false, false) => format!(" ({})", examples.join(", ")),
    };
    format!("{agents} {noun}{names}: {cause:?}: {detail}")
}

#[cfg(test)]
mod tests {
    use manifests::kinds::TaskSpec;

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
        task(&object)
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
