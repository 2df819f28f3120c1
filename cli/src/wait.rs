//! Waits until an object meets a goal. All commands share this.

pub(crate) mod blocked;

mod goal;

mod success;

mod timeout;

use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_why::UnmetDependency;
use stoa_why::explain::deletion::{blockers, unreachable_agent};
use tokio::time::Instant;

use crate::cluster::{ClusterConnection, JSON, with_query};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::FinalResult;
use crate::follow::ChangeFeed;
use crate::header::object_meta;
use crate::kinds::DiscoveredKind;
use crate::output;
use crate::target::TargetObject;

pub(crate) use goal::{GoalStatus, WaitGoal};
pub(crate) use timeout::WaitTimeout;

/// Waits until the object meets `goal`, or checks once if the deadline has passed. Fails
/// immediately if the goal can no longer be met, because the object was deleted or has terminated.
/// Retries during server outages.
pub(crate) async fn until(
    cluster: &ClusterConnection,
    target: &TargetObject,
    goal: &WaitGoal,
    deadline: Instant,
) -> CliResult {
    let mut last = cluster.find(&target.path()).await?;
    let wait = ObjectWait {
        target,
        goal: goal.pinned_to(last.as_ref()),
        namespace_flag: cluster.namespace_flag(&target.namespace),
    };
    if let Some(outcome) = wait.outcome(last.as_ref(), false) {
        let Some(unmet) = wait.blocking_dependency(last.as_ref()) else {
            return outcome;
        };
        if Box::pin(blocked::is_never_met(cluster, &target.namespace, &unmet)).await {
            return outcome;
        }
    }
    let ended = if Instant::now() < deadline {
        let follow = wait.follow(cluster, &mut last);
        tokio::time::timeout_at(deadline, follow).await.ok()
    } else {
        None
    };
    ended.unwrap_or_else(|| Err(wait.timeout_error(last.as_ref())))
}

/// A wait for one object.
struct ObjectWait<'a> {
    target: &'a TargetObject,
    goal: WaitGoal,
    /// The ` -n NAME` flag for suggested commands.
    namespace_flag: String,
}

impl ObjectWait<'_> {
    async fn follow(&self, cluster: &ClusterConnection, last: &mut Option<Value>) -> CliResult {
        let field = format!("metadata.name={}", self.target.name);
        let path = self
            .target
            .kind
            .collection_path(Some(&self.target.namespace));
        let path = with_query(&path, &[("fieldSelector", &field)]);
        let mut feed = ChangeFeed::new(cluster, path, JSON).retry_forever();
        let mut listed = false;
        let mut existed = last.is_some();
        let mut is_explained = false;
        loop {
            match feed.next().await? {
                ListWatchUpdate::Reset => (listed, *last) = (false, None),
                ListWatchUpdate::Item(object) => (*last, existed) = (Some(object), true),
                ListWatchUpdate::Deleted(_) => *last = None,
                ListWatchUpdate::Synced(_) => listed = true,
            }
            if listed
                && let Some(outcome) = self.outcome(last.as_ref(), existed)
                && self.is_final(cluster, last.as_ref()).await
            {
                return outcome;
            }
            if !is_explained && let Some(cause) = last.as_ref().and_then(unreachable_agent) {
                output::note(&format!("{}: {cause}", self.target.label()));
                is_explained = true;
            }
        }
    }

    /// Whether the outcome for this version of the object holds. If not, a newer version follows.
    async fn is_final(&self, cluster: &ClusterConnection, object: Option<&Value>) -> bool {
        if self.blocking_dependency(object).is_none() {
            return true;
        }
        let target = self.target;
        let reference = format!("{}/{}", target.kind.singular, target.name);
        let Ok(work) = WorkRef::parse(&reference, WorkKind::Task) else {
            return true;
        };
        Box::pin(blocked::stays_blocked(cluster, &target.namespace, &work)).await
    }

    /// Returns the dependency because of which the object's status says that it cannot meet the goal.
    fn blocking_dependency(&self, object: Option<&Value>) -> Option<UnmetDependency> {
        match self.goal.evaluate(&self.target.kind.kind, object?) {
            GoalStatus::Unsatisfiable(FinalResult::Blocked(unmet)) => Some(unmet),
            GoalStatus::Met | GoalStatus::Pending | GoalStatus::Unsatisfiable(_) => None,
        }
    }

    /// Returns the result of the wait, or `None` if it is not decided yet.
    fn outcome(&self, object: Option<&Value>, existed: bool) -> Option<CliResult> {
        let Self {
            target,
            goal,
            namespace_flag,
        } = self;
        let missing =
            |text: String| Some(Err(CliError::new(text).with_code(CliExitCode::NotFound)));
        let deleted = format!("{} was deleted while waiting for it", target.label());
        let Some(object) = object else {
            return if goal.is_met(None) {
                Some(Ok(()))
            } else if goal.allows_missing_object() {
                None
            } else if existed {
                missing(deleted)
            } else {
                missing(format!(
                    "{} {:?} does not exist",
                    target.kind.plural, &*target.name
                ))
            };
        };
        match goal.evaluate(&target.kind.kind, object) {
            GoalStatus::Met => Some(Ok(())),
            GoalStatus::Pending => None,
            // The task was stopped because it is being deleted.
            GoalStatus::Unsatisfiable(_) if object_meta(object).deletion_timestamp.is_some() => {
                missing(deleted)
            }
            GoalStatus::Unsatisfiable(end) => {
                let (reason, next) = match end {
                    FinalResult::Succeeded => ("it has already succeeded".to_owned(), None),
                    FinalResult::Blocked(unmet) => (format!("it {unmet}"), None),
                    FinalResult::Failed(reason) => (
                        reason,
                        Some(failure_hint(&target.kind, &target.name, namespace_flag)),
                    ),
                };
                let label = target.label();
                let failure = CliError::new(if matches!(goal, WaitGoal::Succeeded(_)) {
                    format!("{label} will not succeed: {reason}")
                } else {
                    format!("{label} will not meet {goal}: {reason}")
                });
                Some(Err(match goal.typo_hint(&target.kind, object).or(next) {
                    Some(hint) => failure.hint(hint),
                    None => failure,
                }))
            }
        }
    }

    fn timeout_error(&self, object: Option<&Value>) -> CliError {
        let Self {
            target,
            goal,
            namespace_flag,
        } = self;
        let mut hint = format!(
            "check its state with `stoa why {}/{}{namespace_flag}`, or wait longer with --timeout TIME",
            target.kind.singular, target.name
        );
        if let Some(object) = object {
            let mut remarks = stoa_why::lines(&blockers(object));
            remarks.extend(goal.typo_hint(&target.kind, object));
            remarks.push(hint);
            hint = remarks.join("\n");
        }
        let text = format!("timed out waiting for {}", target.label());
        CliError::new(text)
            .with_code(CliExitCode::Timeout)
            .hint(hint)
    }
}

/// Returns a hint for an object that has failed. `namespace_flag` is the ` -n NAME` for the
/// suggested command.
fn failure_hint(kind: &DiscoveredKind, name: &str, namespace_flag: &str) -> String {
    if kind.kind == "Task" {
        format!(
            "check its output with `stoa logs {name}{namespace_flag}`, then fix it and apply it again"
        )
    } else {
        format!(
            "see `stoa why {}/{name}{namespace_flag}` for details",
            kind.singular
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::Kinds;

    /// Each line has a task state, a goal and the immediate result: `met`, an exit code with a
    /// message, or `open`.
    const CASES: &str = "
        failed   condition=Complete               1 exit code 7
        failed   condition=Complete=False         met
        failed   condition=Failed                 met
        failed   jsonpath={.status.state}=Running 1 Failed
        failed   jsonpath={.status.state}=Failed  met
        failed   jsonpath={.metadata.labels.a}    open
        failed   delete                           open
        retried  condition=Complete               open
        running  condition=Complete               open
        finished condition=Complete               met
        finished condition=Failed                 1 succeeded
        stopped  condition=Complete               3 was deleted
        gone     condition=Complete               3 was deleted
        gone     delete                           met
        nobody   condition=Complete               3 does not exist
        nobody   create                           open
    ";

    fn task(known: &str) -> Option<Value> {
        let (state, policy) = match known {
            "failed" => ("Failed", "Never"),
            "retried" => ("Failed", "OnFailure"),
            "running" => ("Running", "Never"),
            "finished" => ("Finished", "Never"),
            "stopped" => ("Killed", "Never"),
            _ => return None,
        };
        let deleted = (known == "stopped").then_some("2027-01-15T08:00:00Z");
        Some(json!({
            "metadata": {"name": "t", "uid": "u", "deletionTimestamp": deleted},
            "spec": {"framework": "f", "restartPolicy": policy},
            "status": {"state": state, "exitCode": 7},
        }))
    }

    #[test]
    fn unreachable_goals_fail_immediately() {
        let one = TargetObject {
            kind: Kinds::built_in().resolve("task").unwrap().clone(),
            namespace: "default".to_owned(),
            name: "t".parse().unwrap(),
        };
        for line in CASES.lines().filter(|line| !line.trim().is_empty()) {
            let words: Vec<_> = line.split_whitespace().collect();
            let [known, goal, first, rest @ ..] = words.as_slice() else {
                panic!("{line}");
            };
            let wait = ObjectWait {
                target: &one,
                goal: goal.parse().unwrap(),
                namespace_flag: String::new(),
            };
            let reported = match wait.outcome(task(known).as_ref(), *known != "nobody") {
                None => "open".to_owned(),
                Some(Ok(())) => "met".to_owned(),
                Some(Err(failure)) => format!("{} {}", failure.code() as u8, failure.text()),
            };
            let fits = reported.starts_with(first) && reported.contains(&rest.join(" "));
            assert!(fits, "{line}: {reported}");
        }
    }
}
