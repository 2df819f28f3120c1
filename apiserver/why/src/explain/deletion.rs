//! Explains which finalizers block the deletion of an object.

use serde_json::Value;
use stoa_manifests::kinds::agent_group::HOST_FINALIZER;
use stoa_manifests::kinds::{OUT_OF_SERVICE_TAINT, VOLUME_FINALIZER};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::storage::{CLAIM_FINALIZER, PERSISTENT_VOLUME_FINALIZER};

use crate::finding::{Finding, finding};
use crate::outline::ObjectOutline;

/// The finalizer on a task that may still be running on an agent.
const AGENT_FINALIZER: &str = "stoa.dev/agent";

/// Explains what blocks the deletion. Returns nothing if the object is not being deleted.
pub fn blockers(object: &Value) -> Vec<Finding> {
    let unreachable = unreachable_agent(object);
    let object = &ObjectOutline::read(object);
    let Some(since) = &object.metadata.deletion_timestamp else {
        return Vec::new();
    };

    let finalizers = [&object.metadata.finalizers, &object.spec.finalizers].into_iter();
    let reasons = finalizers.flatten().map(|name| reason(name, object));
    let mut findings = vec![finding!(
        Deleting,
        "deletion was requested at {since}",
        since
    )];
    findings.extend(reasons.chain(unreachable));

    if findings.len() == 1 {
        findings.push(finding!(
            Deleting,
            "no finalizers remain, so it will be removed immediately"
        ));
    }
    findings
}

/// Explains a deletion that waits for an unreachable agent, and how to end the wait.
pub fn unreachable_agent(object: &Value) -> Option<Finding> {
    let object = &ObjectOutline::read(object);
    let agent = blocking_agent(object)?;
    let is_unreachable = object.status.state == Some(TaskState::Unreachable);
    is_unreachable.then(|| {
        finding!(
            AgentUnreachable,
            "it stays Terminating until {agent} returns, so that no task of its name runs beside \
             it. If that host is off, delete the task with --force, or the agent, or give its Node \
             the taint {taint}",
            agent,
            taint = OUT_OF_SERVICE_TAINT
        )
    })
}

/// Returns the agent that must stop the task before it can be deleted.
pub(crate) fn blocking_agent(object: &ObjectOutline) -> Option<&str> {
    let waits = object.metadata.deletion_timestamp.is_some()
        && object.metadata.finalizers.contains(&AGENT_FINALIZER.into());
    if !waits {
        return None;
    }

    let named = object.spec.agent.as_deref();
    named.or(object.status.agent.as_deref())
}

fn reason(finalizer: &str, object: &ObjectOutline) -> Finding {
    match finalizer {
        AGENT_FINALIZER => {
            let agent = blocking_agent(object).unwrap_or("its agent");
            finding!(Finalizer, "waiting for {agent} to stop its process", agent)
        }
        HOST_FINALIZER => finding!(
            Finalizer,
            "waiting for `stoa provision` to stop hosts, which it does once they have no work or \
             their Agent is deleted"
        ),
        CLAIM_FINALIZER => finding!(Finalizer, "waiting until no task uses it"),
        PERSISTENT_VOLUME_FINALIZER => {
            finding!(
                Finalizer,
                "waiting until its claim is gone, and with the policy Delete also its data"
            )
        }
        VOLUME_FINALIZER => finding!(
            Finalizer,
            "waiting until no task uses it and its data is deleted"
        ),
        "foregroundDeletion" => finding!(Finalizer, "waiting for its dependents to be deleted"),
        "orphan" => finding!(Finalizer, "waiting for its dependents to be orphaned"),
        "kubernetes" => finding!(
            Finalizer,
            "waiting for all objects in the namespace to be deleted"
        ),
        other => finding!(
            Finalizer,
            "waiting for the finalizer {other}; if its controller no longer runs, remove it from \
             metadata.finalizers with `stoa edit`",
            other
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletion_lists_its_blockers() {
        let object = |finalizers: &[&str]| {
            json!({
                "metadata": {"deletionTimestamp": "T", "finalizers": finalizers},
                "spec": {"agent": "a1"},
            })
        };
        for (finalizers, expected) in [
            (&[][..], "no finalizers remain"),
            (&[AGENT_FINALIZER], "for a1 to stop its process"),
            (&["foregroundDeletion"], "its dependents to be deleted"),
            (&[CLAIM_FINALIZER], "until no task uses it"),
            (&["a.b/c"], "finalizer a.b/c"),
        ] {
            let lines = blockers(&object(finalizers));
            assert_eq!(lines.len(), 2, "{lines:?}");
            assert!(lines[1].text().contains(expected), "{lines:?}");
        }
        let namespace = json!({
            "metadata": {"deletionTimestamp": "T"}, "spec": {"finalizers": ["kubernetes"]},
        });
        assert!(
            blockers(&namespace)[1]
                .text()
                .contains("all objects in the namespace")
        );
        assert_eq!(
            blocking_agent(&ObjectOutline::read(&object(&[AGENT_FINALIZER]))),
            Some("a1")
        );
        let alive = json!({"metadata": {"finalizers": [AGENT_FINALIZER]}, "spec": {"agent": "a1"}});
        assert!(
            blockers(&alive).is_empty() && blocking_agent(&ObjectOutline::read(&alive)).is_none()
        );
    }
}
