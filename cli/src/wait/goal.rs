//! The goals of `stoa wait --for`, and whether an object meets one, may still meet it, or never
//! will. No I/O.

use std::fmt;
use std::str::FromStr;

use serde_json::Value;
use stoa_manifests::jsonpath::JsonPathTemplate;
use stoa_manifests::workload::IndexSet;
use stoa_why::workload::{WorkloadPhase, WorkloadView};

use super::success;
use crate::final_state::{self, FinalResult, StatusFinality};
use crate::header::{CommonStatus, ObjectHeader, ObjectIdentity};
use crate::kinds::DiscoveredKind;

/// The state to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WaitGoal {
    /// `status.conditions` has this condition with this status.
    Condition { name: String, value: String },
    /// The object does not exist, or was recreated with another UID.
    Deleted { uid: Option<String> },
    /// The object exists.
    Created,
    /// A JSONPath template yields this value, or any value if `value` is `None`.
    Path {
        /// The template as the user typed it.
        text: String,
        template: JsonPathTemplate,
        value: Option<String>,
    },
    /// The task has started, so it has logs.
    Started,
    /// The workload's controller has nothing left to do. Any other kind meets this at once.
    RolledOut,
    /// The work has succeeded, or these indexes of it have.
    Succeeded(Option<IndexSet>),
}

/// Whether an object meets a goal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GoalStatus {
    /// The goal is met.
    Met,
    /// The goal may still be met.
    Pending,
    /// The goal will never be met, because the object has terminated with this result.
    Unsatisfiable(FinalResult),
}

impl FromStr for WaitGoal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_lowercase().as_str() {
            "delete" => return Ok(Self::Deleted { uid: None }),
            "create" => return Ok(Self::Created),
            _ => {}
        }
        if let Some(condition) = text.strip_prefix("condition=") {
            let (name, value) = condition.split_once('=').unwrap_or((condition, "True"));
            return Ok(Self::Condition {
                name: name.to_owned(),
                value: value.to_owned(),
            });
        }
        let Some(path) = text.strip_prefix("jsonpath=") else {
            return Err(
                "use condition=NAME[=VALUE], delete, create or jsonpath={.path}=VALUE".into(),
            );
        };
        // Filters contain `==` inside the braces, so the value starts after the last brace.
        let (template, value) = match path.rsplit_once('}') {
            Some((inside, rest)) => (format!("{inside}}}"), rest.strip_prefix('=')),
            None => (
                path.split('=').next().unwrap_or(path).to_owned(),
                path.split_once('=').map(|p| p.1),
            ),
        };
        Ok(Self::Path {
            template: JsonPathTemplate::parse(&template)?,
            text: template,
            value: value.map(|v| v.trim_matches(['"', '\'']).to_owned()),
        })
    }
}

impl fmt::Display for WaitGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Condition { name, value } if value.eq_ignore_ascii_case("true") => {
                write!(f, "condition={name}")
            }
            Self::Condition { name, value } => write!(f, "condition={name}={value}"),
            Self::Deleted { .. } => f.write_str("delete"),
            Self::Created => f.write_str("create"),
            Self::Path { text, value, .. } => match value {
                Some(value) => write!(f, "jsonpath={text}={value}"),
                None => write!(f, "jsonpath={text}"),
            },
            Self::Started => f.write_str("its start"),
            Self::RolledOut => f.write_str("its spec"),
            Self::Succeeded(_) => f.write_str("its success"),
        }
    }
}

impl WaitGoal {
    /// Pins a deletion goal to this object's UID, so that a recreated object does not hide the
    /// deletion.
    pub(super) fn pinned_to(&self, object: Option<&Value>) -> Self {
        match (self, object) {
            (Self::Deleted { uid: None }, Some(object)) => Self::Deleted {
                uid: ObjectIdentity::of(object).uid.map(str::to_owned),
            },
            (goal, _) => goal.clone(),
        }
    }

    /// Returns true if the object, or its absence, meets the goal.
    pub(crate) fn is_met(&self, object: Option<&Value>) -> bool {
        let Some(object) = object else {
            return matches!(self, Self::Deleted { .. });
        };
        match self {
            Self::Created => true,
            Self::Deleted { uid } => uid
                .as_deref()
                .is_some_and(|uid| ObjectIdentity::of(object).uid != Some(uid)),
            Self::Condition { name, value } => {
                let mut conditions = CommonStatus::of(object).conditions.into_iter();
                conditions.any(|it| {
                    it.type_.eq_ignore_ascii_case(name) && it.status.eq_ignore_ascii_case(value)
                })
            }
            Self::Path {
                template, value, ..
            } => {
                let found = template.render(object);
                value
                    .as_ref()
                    .map_or(!found.is_empty(), |value| found == *value)
            }
            Self::RolledOut => WorkloadView::read(object).is_none_or(|workload| {
                matches!(
                    workload.phase(),
                    WorkloadPhase::Done | WorkloadPhase::Stopped
                )
            }),
            Self::Succeeded(indexes) => {
                let kind = ObjectHeader::of(object).kind;
                success::result(kind, object, indexes.as_ref()) == Some(FinalResult::Succeeded)
            }
            Self::Started => {
                let state = CommonStatus::of(object).state.unwrap_or("Pending");
                !matches!(state, "Pending" | "Staging" | "Starting")
            }
        }
    }

    /// Evaluates the goal against an object of this kind. A terminal status is final, and the
    /// status of an earlier run is ignored.
    pub(super) fn evaluate(&self, kind: &str, object: &Value) -> GoalStatus {
        if let Self::Succeeded(indexes) = self {
            return match success::result(kind, object, indexes.as_ref()) {
                Some(FinalResult::Succeeded) => GoalStatus::Met,
                Some(end) => GoalStatus::Unsatisfiable(end),
                None if success::always_restarts(kind, object) => {
                    GoalStatus::Unsatisfiable(FinalResult::Failed("it always restarts".to_owned()))
                }
                None => GoalStatus::Pending,
            };
        }
        let met = self.is_met(Some(object));
        let open = if met {
            GoalStatus::Met
        } else {
            GoalStatus::Pending
        };
        if !self.is_about_status() {
            return open;
        }
        match final_state::finality(kind, object) {
            StatusFinality::Open => open,
            StatusFinality::Stale => GoalStatus::Pending,
            StatusFinality::Final(end, conditions) => {
                if self.met_by_conditions(&conditions).unwrap_or(met) {
                    GoalStatus::Met
                } else {
                    GoalStatus::Unsatisfiable(end)
                }
            }
        }
    }

    /// Returns whether the conditions implied by a terminal state meet the goal, or `None` if they
    /// do not decide it.
    fn met_by_conditions(
        &self,
        conditions: &[stoa_manifests::condition::Condition],
    ) -> Option<bool> {
        let Self::Condition { name, value } = self else {
            return None;
        };
        let condition = conditions
            .iter()
            .find(|condition| condition.kind.eq_ignore_ascii_case(name))?;
        Some(condition.status.eq_ignore_ascii_case(value))
    }

    fn is_about_status(&self) -> bool {
        match self {
            Self::Condition { .. } | Self::RolledOut | Self::Succeeded(_) => true,
            Self::Path { text, .. } => text.contains("status"),
            Self::Created | Self::Deleted { .. } | Self::Started => false,
        }
    }

    /// Returns true if the goal applies to an object that does not exist.
    pub(super) const fn allows_missing_object(&self) -> bool {
        match self {
            Self::Created | Self::Deleted { .. } => true,
            Self::Condition { .. }
            | Self::Path { .. }
            | Self::Started
            | Self::RolledOut
            | Self::Succeeded(_) => false,
        }
    }

    /// Returns a hint for a failed wait if the goal names a condition or field that the kind does
    /// not have.
    pub(super) fn typo_hint(&self, kind: &DiscoveredKind, object: &Value) -> Option<String> {
        match self {
            Self::Condition { name, .. } => {
                let known = known_conditions(&kind.kind, object);
                let is_known = known.iter().any(|known| known.eq_ignore_ascii_case(name));
                (!is_known && !known.is_empty()).then(|| {
                    let kind = &kind.singular;
                    let known = known.join(", ");
                    format!("a {kind} has no condition {name}; it has {known}")
                })
            }
            Self::Path { text, template, .. } if template.render(object).is_empty() => {
                let kind = &kind.singular;
                Some(format!(
                    "{text} matches nothing; `stoa explain {kind} --recursive` lists all fields"
                ))
            }
            Self::Path { .. }
            | Self::Created
            | Self::Deleted { .. }
            | Self::Started
            | Self::RolledOut
            | Self::Succeeded(_) => None,
        }
    }
}

/// Returns the known condition types of a kind.
fn known_conditions(kind: &str, object: &Value) -> Vec<String> {
    let usual: &[&str] = match kind {
        "Task" => &[
            "Scheduled",
            "Started",
            "Complete",
            "Failed",
            "Reconciling",
            "Stalled",
        ],
        "TaskGroup" => &["Created", "Complete", "Failed", "Reconciling", "Stalled"],
        "Pod" => &["PodScheduled", "Initialized", "ContainersReady", "Ready"],
        "Deployment" => &["Available", "Progressing", "ReplicaFailure"],
        "Job" => &["Complete", "Failed", "Suspended"],
        _ => &[],
    };
    let mut known: Vec<String> = usual.iter().map(|&name| name.to_owned()).collect();
    for condition in CommonStatus::of(object).conditions {
        let name = condition.type_;
        if !known.iter().any(|known| known == name) {
            known.push(name.to_owned());
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::Kinds;

    #[test]
    fn goals_match_the_expected_objects() {
        let object = json!({
            "metadata": {"name": "x", "uid": "u1"},
            "status": {"state": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        });
        let table = [
            ("condition=Ready", true, false),
            ("condition=ready=true", true, false),
            ("condition=Ready=False", false, false),
            ("condition=Other", false, false),
            ("delete", false, true),
            ("create", true, false),
            ("jsonpath={.status.state}=Running", true, false),
            ("jsonpath={.status.state}='Finished'", false, false),
            ("jsonpath={.status.state}", true, false),
            ("jsonpath=.status.state=Running", true, false),
            (
                "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}=True",
                true,
                false,
            ),
        ];
        for (text, present, absent) in table {
            let goal: WaitGoal = text.parse().unwrap();
            assert_eq!(goal.is_met(Some(&object)), present, "{text}");
            assert_eq!(goal.is_met(None), absent, "{text} without an object");
        }
        let gone: WaitGoal = "Delete".parse().unwrap();
        let gone = gone.pinned_to(Some(&json!({"metadata": {"uid": "u0"}})));
        assert!(
            gone.is_met(Some(&object)),
            "another object of the same name"
        );
        assert!("ready".parse::<WaitGoal>().is_err());
    }

    #[test]
    fn misspelled_goal_gets_a_hint() {
        let kinds = Kinds::built_in();
        let object = json!({"status": {"conditions": [{"type": "Odd", "status": "True"}]}});
        for (kind, goal, expected) in [
            ("task", "condition=Scheduled", None),
            ("task", "condition=Odd", None),
            (
                "task",
                "condition=Ready",
                Some(
                    "a task has no condition Ready; it has Scheduled, Started, Complete, Failed, \
                     Reconciling, Stalled, Odd",
                ),
            ),
            ("configmap", "condition=Ready", Some("it has Odd")),
            (
                "task",
                "jsonpath={.status.stat}=x",
                Some("{.status.stat} matches nothing"),
            ),
            ("task", "jsonpath={.status.conditions[0].type}=x", None),
            ("task", "create", None),
        ] {
            let goal: WaitGoal = goal.parse().unwrap();
            let reported = goal.typo_hint(kinds.resolve(kind).unwrap(), &object);
            match expected {
                None => assert_eq!(reported, None, "{goal}"),
                Some(words) => assert!(reported.unwrap().contains(words), "{goal}"),
            }
        }
    }
}
