//! The Events about what a restored cluster could not adopt.

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::Resource;

use super::InventoryPlan;

/// Maximum total length of the names in one event, whose message has at most 1024 characters.
const NAMES_BYTES_MAX: usize = 700;

impl InventoryPlan<'_, '_> {
    /// Records warnings about the agent, each with `text` and as many names as fit.
    pub(super) fn warn_of_names(&mut self, reason: &str, text: &str, names: &[String]) {
        for list in name_lists(names) {
            self.warn(
                self.agent.object_ref(&()),
                reason,
                format!("{text}: {list}"),
            );
        }
    }

    pub(super) fn warn(&mut self, about: ObjectReference, reason: &str, message: String) {
        let now = Some(Time(self.context.now));
        let event = Event {
            metadata: ObjectMeta {
                generate_name: about.name.as_ref().map(|name| format!("{name}-")),
                namespace: about.namespace.clone().or(Some("default".to_owned())),
                ..ObjectMeta::default()
            },
            involved_object: about,
            reason: Some(reason.to_owned()),
            message: Some(message),
            type_: Some("Warning".to_owned()),
            source: Some(EventSource {
                component: Some("stoa-agent".to_owned()),
                host: Some(self.name.to_owned()),
            }),
            count: Some(1),
            first_timestamp: now.clone(),
            last_timestamp: now,
            ..Event::default()
        };
        self.create(&event);
    }
}

/// Joins the names into as few event-sized lists as possible.
fn name_lists(names: &[String]) -> Vec<String> {
    let mut lists: Vec<String> = Vec::new();
    for name in names {
        match lists.last_mut() {
            Some(list) if list.len() + name.len() + 2 <= NAMES_BYTES_MAX => {
                list.push_str(", ");
                list.push_str(name);
            }
            Some(_) | None => lists.push(name.clone()),
        }
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_event_has_too_long_a_message() {
        let names: Vec<String> = (0..200).map(|n| format!("default/task-{n}")).collect();
        let lists = name_lists(&names);
        assert!(lists.iter().all(|list| list.len() <= NAMES_BYTES_MAX));
        assert_eq!(lists.join(", "), names.join(", "));
        assert_eq!(name_lists(&[]), Vec::<String>::new());
    }
}
