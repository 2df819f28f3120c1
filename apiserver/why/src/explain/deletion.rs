//! Explains which finalizers block the deletion of an object.

use manifests::kinds::VOLUME_FINALIZER;
use manifests::kinds::agent_group::HOST_FINALIZER;
use manifests::storage::{CLAIM_FINALIZER, PERSISTENT_VOLUME_FINALIZER};
use serde_json::Value;

use crate::outline::ObjectOutline;

/// The finalizer on a task that may still be running on an agent.
const AGENT_FINALIZER: &str = "stoa.dev/agent";

/// Explains what blocks the deletion. Returns nothing if the object is not being deleted.
pub fn blockers(object: &Value) -> Vec<String> {
    let object = &ObjectOutline::read(object);
    let Some(since) = &object.metadata.deletion_timestamp else {
        return Vec::new();
    };
    let finalizers = [&object.metadata.finalizers, &object.spec.finalizers].into_iter();
    let reasons = finalizers.flatten().map(|name| reason(name, object));
    let mut lines = vec![format!("deletion was requested at {since}")];
    lines.extend(reasons);
    if lines.len() == 1 {
        lines.push("no finalizers remain, so it will be removed immediately".to_owned());
    }
    lines
}

/// Returns the agent that must stop the task before it can be deleted.
pub(crate) fn blocking_agent(object: &ObjectOutline) -> Option<&str> {
    let waits = object.metadata.deletion_timestamp.is_some()
        && object.metadata.finalizers.contains(&AGENT_FINALIZER.into());
    let named = object.spec.agent.as_deref();
    named.or(object.status.agent.as_deref()).filter(|_| waits)
}

fn reason(finalizer: &str, object: &ObjectOutline) -> String {
    match finalizer {
        AGENT_FINALIZER => {
            let agent = blocking_agent(object).unwrap_or("its agent");
            format!("waiting for {agent} to stop its process")
        }
        HOST_FINALIZER => "waiting for `stoa provision` to stop hosts, which it does once they have no work or their Agent is deleted".to_owned(),
        CLAIM_FINALIZER => "waiting until no task uses it".to_owned(),
        PERSISTENT_VOLUME_FINALIZER => {
            "waiting until its claim is gone, and with the policy Delete also its data".to_owned()
        }
        VOLUME_FINALIZER => "waiting until no task uses it and its data is deleted".to_owned(),
        "foregroundDeletion" => "waiting for its dependents to be deleted".to_owned(),
        "orphan" => "waiting for its dependents to be orphaned".to_owned(),
        "kubernetes" => "waiting for all objects in the namespace to be deleted".to_owned(),
        other => format!(
            "waiting for the finalizer {other}; if its controller no longer runs, remove the \
             finalizer manually"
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
            assert!(lines[1].contains(expected), "{lines:?}");
        }
        let namespace = json!({
            "metadata": {"deletionTimestamp": "T"}, "spec": {"finalizers": ["kubernetes"]},
        });
        assert!(blockers(&namespace)[1].contains("all objects in the namespace"));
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
