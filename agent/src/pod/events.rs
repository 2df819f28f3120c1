//! The events of a Pod, with the kubelet's reasons, and the limit on how many are recorded.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::status::time;
use crate::probe::run_prober::ProbeTime;
use crate::task::RunSpec;
use crate::task::container_spec::{
    ContainerHistory, ContainerRole, InstanceExitCause, ProcessRecord,
};

/// How many events of each type a Pod may record at once. Same as in the kubelet.
const BURST: u64 = 25;

/// After the burst, a Pod may record one event of each type per interval.
const REFILL_INTERVAL_MS: u64 = 300_000;

/// Maximum number of distinct events that are remembered for counting their repetitions.
const SERIES_MAX: usize = 64;

/// Maximum length of a message, in characters.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// Maximum number of characters of the Pod's name in an event's name, which has at most 253.
const NAME_CHARS_MAX: usize = 230;

/// Something that happened to a Pod or to one of its containers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PodEvent {
    container: Option<String>,
    is_warning: bool,
    reason: &'static str,
    message: String,
}

/// Counts the repetitions of a Pod's events and limits their rate.
#[derive(Debug, Default)]
pub(crate) struct PodEventLimiter {
    /// The first time and the count of each event.
    series: BTreeMap<PodEvent, (i64, i32)>,
    /// For normal events and for warnings: the time at which the whole burst is available again.
    refilled_ms: [u64; 2],
    /// The time in the name of the last new event. Names must differ.
    last_us: i64,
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
        if let (Some(previous), true) = (&now.history.previous, before.restarts < now.restarts) {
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
        if let (None, Some(error)) = (&old.post_start_error, &new.post_start_error) {
            events.push(warning("FailedPostStartHook", error));
        }
        if let (None, Some(error)) = (&old.resize_error, &new.resize_error) {
            events.push(warning("ResizeError", error));
        }
        if new.is_stopping && !old.is_stopping {
            events.push(normal("Killing", "Stopping container"));
        }
        if let (None, Some(error)) = (&old.pre_stop_error, &new.pre_stop_error) {
            events.push(warning("FailedPreStopHook", error));
        }
        if old.exit.is_none() && new.backoff_ms.is_some_and(|backoff_ms| backoff_ms > 0) {
            let message = format!("Back-off restarting failed container {name}");
            events.push(warning("BackOff", &message));
        }
        events
    }
}

impl PodEventLimiter {
    /// Returns the object to store for an event, or `None` if the Pod has recorded too many. A
    /// repeated event has the name of the first one and a higher count.
    pub(crate) fn admit(
        &mut self,
        event: PodEvent,
        spec: &RunSpec,
        now: ProbeTime,
    ) -> Option<Event> {
        if self.series.len() >= SERIES_MAX && !self.series.contains_key(&event) {
            self.series.clear();
        }
        self.last_us = now.us.max(self.last_us + 1);
        let series = self.series.entry(event.clone());
        let (first_us, count) = series.or_insert((self.last_us, 0));
        *count = count.saturating_add(1);
        let refilled_ms = &mut self.refilled_ms[usize::from(event.is_warning)];
        let next_ms = (*refilled_ms).max(now.ms) + REFILL_INTERVAL_MS;
        if next_ms > now.ms + BURST * REFILL_INTERVAL_MS {
            return None;
        }
        *refilled_ms = next_ms;
        let prefix: String = spec.name.chars().take(NAME_CHARS_MAX).collect();
        let prefix = prefix.trim_end_matches(['.', '-']);
        let host = spec.env.get("STOA_AGENT").cloned();
        let kind = if event.is_warning {
            "Warning"
        } else {
            "Normal"
        };
        Some(Event {
            metadata: ObjectMeta {
                name: Some(format!("{prefix}.{first_us:x}")),
                namespace: Some(spec.namespace.clone()),
                ..ObjectMeta::default()
            },
            involved_object: involved_object(spec, event.container.as_deref()),
            type_: Some(kind.to_owned()),
            reason: Some(event.reason.to_owned()),
            message: Some(event.message),
            count: Some(*count),
            first_timestamp: time(*first_us),
            last_timestamp: time(now.us),
            source: Some(EventSource {
                component: Some("kubelet".to_owned()),
                host: host.clone(),
            }),
            reporting_component: Some("kubelet".to_owned()),
            reporting_instance: host,
            ..Event::default()
        })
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
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: Some(spec.namespace.clone()),
        name: Some(spec.name.clone()),
        uid: spec.pod().map(|pod| pod.uid.clone()),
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

    #[test]
    fn repetitions_are_counted_and_limited_apart_from_other_types() {
        let (mut limiter, spec) = (PodEventLimiter::default(), RunSpec::default());
        let mut admit = |event: &PodEvent, ms| {
            let stored = limiter.admit(event.clone(), &spec, ProbeTime { ms, us: 7 })?;
            stored.metadata.name.zip(stored.count)
        };
        let failure = PodEvent::warning(Some("web"), "Unhealthy", "no response");
        let (name, _) = admit(&failure, 0).unwrap();
        for count in 2..=25 {
            assert_eq!(admit(&failure, 0), Some((name.clone(), count)));
        }
        assert_eq!(admit(&failure, REFILL_INTERVAL_MS - 1), None);
        let start = admit(&PodEvent::normal("web", "Started", ""), 1).unwrap();
        assert_ne!(start.0, name);
        assert_eq!(admit(&failure, REFILL_INTERVAL_MS), Some((name, 27)));
    }
}
