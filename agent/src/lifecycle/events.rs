//! The events of a Pod, with the kubelet's reasons.

use k8s_openapi::api::core::v1::ObjectReference;
use stoa_client::recorder::EventReport;
use stoa_runtime::RunSpec;
use stoa_runtime::container_spec::{
    ContainerHistory, ContainerRole, InstanceExitCause, ProcessRecord,
};

/// Maximum length of a message, in characters.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// Something that happened to a Pod or to one of its containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodEvent {
    container: Option<String>,
    is_warning: bool,
    reason: &'static str,
    message: String,
}

impl PodEvent {
    pub(crate) fn normal(container: &str, reason: &'static str, message: &str) -> Self {
        Self {
            is_warning: false,
            ..Self::warning(Some(container), reason, message)
        }
    }

    pub(crate) fn warning(container: Option<&str>, reason: &'static str, message: &str) -> Self {
        Self {
            container: container.map(str::to_owned),
            is_warning: true,
            reason,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    /// Returns the events that lie between two records of a container.
    pub(super) fn between(name: &str, before: &ProcessRecord, now: &ProcessRecord) -> Vec<Self> {
        let known = |instance: u32| {
            (before.has_instance() && before.restarts == instance).then_some(&before.history)
        };
        let mut events = Vec::new();
        // The first restart is immediate, so the end of the previous instance may be new too.
        if before.restarts < now.restarts
            && let Some(previous) = &now.history.previous
        {
            events = Self::of_instance(name, known(now.restarts - 1), previous);
        }
        if now.has_instance() {
            events.extend(Self::of_instance(name, known(now.restarts), &now.history));
        }
        events
    }

    /// Returns the events of one instance since its history was `known`.
    fn of_instance(
        name: &str,
        known: Option<&ContainerHistory>,
        new: &ContainerHistory,
    ) -> Vec<Self> {
        let empty = ContainerHistory::default();
        let old = known.unwrap_or(&empty);
        let normal = |reason, text: &str| Self::normal(name, reason, &format!("{text} {name}"));
        let warning = |reason, text: &str| Self::warning(Some(name), reason, text);
        let exit = new.exit.as_ref();
        let refusal = exit.filter(|exit| exit.cause == InstanceExitCause::StartError);
        let mut events = Vec::new();
        if known.is_none() {
            events.push(normal("Created", "Created container"));
            events.push(match refusal.and_then(|exit| exit.message.as_ref()) {
                Some(message) => warning("Failed", &format!("Error: {message}")),
                None => normal("Started", "Started container"),
            });
        }
        if old.post_start_error.is_none()
            && let Some(error) = &new.post_start_error
        {
            events.push(warning("FailedPostStartHook", error));
        }
        if old.resize_error.is_none()
            && let Some(error) = &new.resize_error
        {
            events.push(warning("ResizeError", error));
        }
        if new.is_stopping && !old.is_stopping {
            events.push(normal("Killing", "Stopping container"));
        }
        if old.pre_stop_error.is_none()
            && let Some(error) = &new.pre_stop_error
        {
            events.push(warning("FailedPreStopHook", error));
        }
        if old.exit.is_none() && new.backoff_ms.is_some_and(|backoff_ms| backoff_ms > 0) {
            let message = format!("Back-off restarting failed container {name}");
            events.push(warning("BackOff", &message));
        }
        events
    }

    pub(crate) fn into_report(self, spec: &RunSpec) -> EventReport {
        EventReport {
            about: involved_object(spec, self.container.as_deref()),
            is_warning: self.is_warning,
            reason: self.reason,
            message: self.message,
        }
    }
}

fn involved_object(spec: &RunSpec, container: Option<&str>) -> ObjectReference {
    let mut containers = spec.container_spec.iter().flat_map(|pod| &pod.containers);
    let container = containers.find(|one| Some(one.spec.name.as_str()) == container);
    let field_path = container.map(|container| {
        let list = match container.role {
            ContainerRole::Init | ContainerRole::Sidecar => "initContainers",
            ContainerRole::Main => "containers",
            ContainerRole::Ephemeral => "ephemeralContainers",
        };
        format!("spec.{list}{{{}}}", container.spec.name)
    });
    let (api_version, kind, uid) = match spec.pod() {
        Some(pod) => ("v1", "Pod", Some(&pod.uid)),
        None => ("stoa.dev/v1", "Task", spec.env.get("STOA_TASK_UID")),
    };
    ObjectReference {
        api_version: Some(api_version.to_owned()),
        kind: Some(kind.to_owned()),
        namespace: Some(spec.namespace.clone()),
        name: Some(spec.name.clone()),
        uid: uid.cloned(),
        field_path,
        resource_version: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_event_is_lost_if_an_instance_ends_between_two_records() {
        let first = ProcessRecord {
            running: Some((1, 1)),
            ..ProcessRecord::default()
        };
        let mut second = first.clone();
        second.restarts = 1;
        second.history.previous = Some(Box::new(ContainerHistory {
            is_stopping: true,
            ..ContainerHistory::default()
        }));
        let none = ProcessRecord::default();
        for (before, now, wanted) in [
            (&none, &none, ""),
            (&none, &first, "Created Started"),
            (&first, &second, "Killing Created Started"),
            (&none, &second, "Created Started Killing Created Started"),
            (&second, &second, ""),
        ] {
            let events = PodEvent::between("web", before, now);
            let reasons: Vec<&str> = events.iter().map(|event| event.reason).collect();
            assert_eq!(reasons.join(" "), wanted);
        }
    }
}
