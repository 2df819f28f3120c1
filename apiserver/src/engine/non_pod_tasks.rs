//! Makes `kubectl drain` fail while a node has Mesos or native tasks, and mentions them to
//! `kubectl describe node` and to other programs that drain. All of these know only Pods.
//!
//! The text is computed for each request and never stored, because it depends on the caller. One who
//! may not list the tasks of all namespaces gets the same warning for every node.

use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod};
use serde_json::{Value, json};
use stoa_manifests::kinds::{GROUP, Task, VERSION};
use stoa_manifests::resources::Resources;
use stoa_objects::keys;
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, RequestAttributes};
use stoa_registry::read;

use super::ApiEngine;
use crate::call::{EngineReply, RequestVerb, ResourceCall};

/// The condition of a Node that runs tasks which are not Pods.
const CONDITION: &str = "NonPodTasks";

impl ApiEngine {
    /// Refuses the list with which `kubectl drain` finds a node's Pods, if the node has other tasks.
    /// kubectl would otherwise report it as drained. It has cordoned the node by then.
    pub(super) fn check_kubectl_drain(&self, call: &ResourceCall) -> Result<(), StatusError> {
        // With --pod-selector, the user does not ask for an empty node.
        let wants_empty_node =
            call.params.is_kubectl_drain && call.params.label_selector.is_empty();
        if !wants_empty_node {
            return Ok(());
        }
        let Some(node) = listed_node(call) else {
            return Ok(());
        };
        let Some(description) = self.describe_non_pod_tasks(&node) else {
            return Ok(());
        };
        Err(StatusError::conflict_text(if self.may_list_tasks(call) {
            description
        } else {
            format!(
                "node {node} also runs tasks that are not Pods. {}",
                advice(&node)
            )
        }))
    }

    /// Adds a warning to a write that leaves a Node cordoned and to a list of a node's Pods, and a
    /// condition to a Node that is read alone.
    pub(super) fn mention_non_pod_tasks(&self, call: &ResourceCall, reply: &mut EngineReply) {
        let is_concerned = call.resource.is::<Node>() || call.resource.is::<Pod>();
        if !is_concerned || call.user.is_system() || call.user.is_in(AGENTS) {
            return;
        }
        let is_node_itself =
            call.resource.is::<Node>() && call.subresource.as_deref().is_none_or(str::is_empty);
        let name = if is_node_itself {
            call.name.as_deref()
        } else {
            None
        };
        match (reply, call.verb, name) {
            (EngineReply::List(list), RequestVerb::List, None) => {
                let node = listed_node(call);
                list.warnings
                    .extend(node.and_then(|node| self.node_warning(call, &node)));
            }
            (EngineReply::Object { object, .. }, RequestVerb::Get, Some(name))
                if self.may_list_tasks(call) =>
            {
                if let Some(message) = self.describe_non_pod_tasks(name) {
                    *object = ResponseObject::Value(with_condition(object.to_value(), message));
                }
            }
            (
                EngineReply::Object {
                    object, warnings, ..
                },
                RequestVerb::Patch | RequestVerb::Update,
                Some(name),
            ) if object.to_value()["spec"]["unschedulable"] == true => {
                warnings.extend(self.node_warning(call, name));
            }
            _ => {}
        }
    }

    fn node_warning(&self, call: &ResourceCall, node: &str) -> Option<String> {
        if self.may_list_tasks(call) {
            return self.describe_non_pod_tasks(node);
        }
        Some(format!(
            "node {node} may also run tasks that are not Pods, which you may not list. {}",
            advice(node)
        ))
    }

    fn may_list_tasks(&self, call: &ResourceCall) -> bool {
        let attributes = RequestAttributes {
            verb: "list".to_owned(),
            group: GROUP.to_owned(),
            version: VERSION.to_owned(),
            resource: "tasks".to_owned(),
            ..RequestAttributes::default()
        };
        self.authorizer()
            .allow_reason(&call.user, &attributes)
            .is_some()
    }

    /// Returns the number and the requests of the node's active tasks that are not Pods, if it has any.
    fn describe_non_pod_tasks(&self, node: &str) -> Option<String> {
        let view = self.store.view();
        let resource = self.registry().by_plural(GROUP, "tasks")?;
        let selector = Selector::parse("", &format!("spec.agent={node}"), &resource).ok()?;
        let candidates = self.candidates(&view, (&resource, None), &selector);
        let candidates = candidates.unwrap_or_else(|| {
            let prefix = keys::resource_prefix(GROUP, "tasks");
            view.keys(&prefix).map(|(key, _)| key).collect()
        });
        let items = candidates.iter().filter_map(|key| view.get(key));
        let items = items.filter(|item| read::matches(item, &selector));
        let mut count = 0;
        let mut total = Resources::default();
        for task in items.filter_map(|item| object::decode_as::<Task>(&item.value)) {
            let status = task.status.unwrap_or_default();
            if task.spec.pod.is_none() && status.state.is_active() {
                let charged = status
                    .process
                    .map_or(task.spec.resources, |run| run.resources);
                let charged = charged.exact().unwrap_or_default().without_ports();
                (count, total) = (count + 1, total.saturating_add(&charged));
            }
        }
        let tasks = match count {
            0 => return None,
            1 => "1 task that is not a Pod and requests".to_owned(),
            _ => format!("{count} tasks that are not Pods and request"),
        };
        Some(format!(
            "node {node} also runs {tasks} {total}. {}",
            advice(node)
        ))
    }
}

fn advice(node: &str) -> String {
    format!("kubectl neither counts nor drains such tasks; drain them with `stoa drain {node}`")
}

/// Returns the node whose Pods of all namespaces the request lists. An informer's list has a
/// resourceVersion and is left out, because its program would only log the warning.
fn listed_node(call: &ResourceCall) -> Option<String> {
    let params = &call.params;
    let is_first = params.continue_.is_empty() && params.resource_version.is_empty();
    if !call.resource.is::<Pod>() || call.namespace.is_some() || !is_first {
        return None;
    }
    let selector = Selector::parse("", &params.field_selector, &call.resource).ok()?;
    let node = selector.exact_field("spec.nodeName")?;
    (!node.is_empty()).then(|| node.to_owned())
}

fn with_condition(mut node: Value, message: String) -> Value {
    let condition = NodeCondition {
        type_: CONDITION.to_owned(),
        status: "True".to_owned(),
        reason: Some("TasksRunning".to_owned()),
        message: Some(message),
        ..NodeCondition::default()
    };
    // `Ready` stays last, where scripts look for it.
    if let Some(Value::Array(conditions)) = node.pointer_mut("/status/conditions") {
        conditions.insert(0, json!(condition));
    }
    node
}
