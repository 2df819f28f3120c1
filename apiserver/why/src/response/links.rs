//! Decides which of the objects that findings name become links: those whose API path is known,
//! unless they do not exist or are the object that is being explained.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_manifests::storage::VOLUME_NAMESPACE;

use crate::finding::ObjectName;
use crate::url::path_segment;

/// The kinds that explanations name as `KIND/NAME`: group, singular and plural. All are `v1`.
const NAMED_KINDS: [(&str, &str, &str); 19] = [
    ("", "pod", "pods"),
    ("", "pv", "persistentvolumes"),
    ("", "pvc", "persistentvolumeclaims"),
    ("", "replicationcontroller", "replicationcontrollers"),
    ("", "secret", "secrets"),
    ("", "service", "services"),
    ("apps", "daemonset", "daemonsets"),
    ("apps", "deployment", "deployments"),
    ("apps", "replicaset", "replicasets"),
    ("apps", "statefulset", "statefulsets"),
    ("batch", "cronjob", "cronjobs"),
    ("batch", "job", "jobs"),
    ("networking.k8s.io", "ingress", "ingresses"),
    ("networking.k8s.io", "networkpolicy", "networkpolicies"),
    ("storage.k8s.io", "storageclass", "storageclasses"),
    (GROUP, "agent", "agents"),
    (GROUP, "framework", "frameworks"),
    (GROUP, "task", "tasks"),
    (GROUP, "taskgroup", "taskgroups"),
];

/// An object that an explanation names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WhyReference {
    /// The words that name it, such as `pod/web-1` or `pool eng`.
    pub(super) text: String,
    group: String,
    version: String,
    resource: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    name: String,
}

impl WhyReference {
    /// Refers to an object of `stoa.dev` that the text names as `prefix` and its name.
    pub(crate) fn new(prefix: &str, resource: &str, namespace: Option<&str>, name: &str) -> Self {
        Self {
            text: format!("{prefix}{name}"),
            group: GROUP.to_owned(),
            version: VERSION.to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
        }
    }

    pub(crate) fn agent(name: &str) -> Self {
        Self::new("", "agents", None, name)
    }

    pub(crate) fn pool(name: &str) -> Self {
        Self::new("pool ", "resourcepools", None, name)
    }

    /// Refers to the Volume behind a PersistentVolume.
    pub(crate) fn system_volume(name: &str) -> Self {
        Self::new("volume/", "volumes", Some(VOLUME_NAMESPACE), name)
    }

    pub(crate) fn is_pool(&self) -> bool {
        self.resource == "resourcepools"
    }

    /// Returns the object's API path.
    pub(crate) fn path(&self) -> String {
        let group = &self.group;
        let version = &self.version;
        let resource = &self.resource;
        let root = if group.is_empty() { "api" } else { "apis/" };
        let namespace = self.namespace.as_deref().map(path_segment);
        let scope = namespace.map_or_else(String::new, |name| format!("/namespaces/{name}"));
        let name = path_segment(&self.name);
        format!("/{root}{group}/{version}{scope}/{resource}/{name}")
    }

    /// Refers to an object of one of the [`NAMED_KINDS`].
    fn of_kind(singular: &str, name: &str, namespace: &str) -> Option<Self> {
        let (group, _, plural) = NAMED_KINDS.iter().find(|kind| kind.1 == singular)?;
        let is_namespaced = !matches!(singular, "agent" | "pv" | "storageclass");
        let namespace = is_namespaced.then_some(namespace);
        Some(Self {
            group: (*group).to_owned(),
            ..Self::new(&format!("{singular}/"), plural, namespace, name)
        })
    }
}

/// What is needed to find the objects that one explanation names.
#[derive(Debug)]
pub(crate) struct LinkTargets {
    /// The namespace of the objects that are named as `KIND/NAME`.
    namespace: String,
    /// The pools, frameworks, agents and Volumes that may be named in another way.
    related: Vec<WhyReference>,
    /// The API paths of the objects that are known not to exist.
    missing: BTreeSet<String>,
    /// The object that is being explained.
    pub(super) subject: Option<ObjectName>,
}

impl LinkTargets {
    pub(crate) fn new(
        namespace: &str,
        related: Vec<WhyReference>,
        missing: BTreeSet<String>,
    ) -> Self {
        Self {
            namespace: namespace.to_owned(),
            related,
            missing,
            subject: None,
        }
    }

    /// Returns the link to an object, if it gets one.
    pub(super) fn resolve(&self, object: &ObjectName) -> Option<WhyReference> {
        if let Some(reference) = self.find_related(&object.to_string()) {
            return Some(reference);
        }
        if !object.has_slash || object.name.is_empty() || self.subject.as_ref() == Some(object) {
            return None;
        }
        WhyReference::of_kind(&object.kind, &object.name, &self.namespace)
            .filter(|reference| self.exists(reference))
    }

    /// Finds the first object in a quoted message, and returns it with the text before and after it.
    ///
    /// A status or an Event stores its message as plain text, in which the scheduler or a controller
    /// may name an object. Only such evidence is searched, never the template of a finding.
    pub(super) fn split_at_link<'a>(
        &self,
        message: &'a str,
    ) -> Option<(&'a str, WhyReference, &'a str)> {
        let mut start = 0;
        while let Some(gap) = message[start..].find(is_name_char) {
            start += gap;
            let (before, rest) = message.split_at(start);
            if let Some(reference) = self.link_at_start(rest) {
                let after = &rest[reference.text.len()..];
                return Some((before, reference, after));
            }
            start += first_word(rest).len();
        }
        None
    }

    /// Recognises `pod/web`, `pool eng`, or the bare name of a related agent.
    fn link_at_start(&self, text: &str) -> Option<WhyReference> {
        let word = first_word(text);
        if let Some((kind, name)) = word.split_once('/') {
            return self.resolve(&ObjectName::new(kind, name));
        }
        if let Some(rest) = text[word.len()..].strip_prefix(' ')
            && let Some(reference) = self.find_related(&format!("{word} {}", first_word(rest)))
        {
            return Some(reference);
        }
        self.find_related(word)
    }

    fn find_related(&self, name: &str) -> Option<WhyReference> {
        self.related
            .iter()
            .find(|reference| reference.text == name && self.exists(reference))
            .cloned()
    }

    fn exists(&self, reference: &WhyReference) -> bool {
        !self.missing.contains(&reference.path())
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-._/".contains(c)
}

fn first_word(text: &str) -> &str {
    text.split(|c| !is_name_char(c)).next().unwrap_or_default()
}
