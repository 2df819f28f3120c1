//! `Why`: the response of the subresource, with references to the objects that its text names.

use std::collections::BTreeSet;

use manifests::kinds::{API_VERSION, GROUP, VERSION};
use manifests::storage::VOLUME_NAMESPACE;
use serde::{Deserialize, Serialize};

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

/// The explanation of an object's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub struct Why {
    api_version: String,
    /// The state in one line.
    pub summary: String,
    /// The details. Two leading spaces mark each level of nesting.
    pub lines: Vec<String>,
    /// The other objects that the summary and the lines name.
    pub references: BTreeSet<WhyReference>,
    /// The types of those of the object's conditions that report a problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) problem_conditions: Vec<String>,
}

/// An object that an explanation names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WhyReference {
    /// The words that name it, such as `pod/web-1` or `pool eng`.
    text: String,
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

    /// Reads a word of the form `KIND/NAME`.
    fn parse(word: &str, namespace: &str) -> Option<Self> {
        let (singular, name) = word.split_once('/').filter(|(_, name)| !name.is_empty())?;
        let (group, _, plural) = NAMED_KINDS.iter().find(|kind| kind.1 == singular)?;
        let is_namespaced = !matches!(singular, "agent" | "pv" | "storageclass");
        let namespace = is_namespaced.then_some(namespace);
        Some(Self {
            group: (*group).to_owned(),
            ..Self::new(&format!("{singular}/"), plural, namespace, name)
        })
    }
}

impl Why {
    /// Builds the response from lines that start with the summary. Its references are the words of
    /// the form `KIND/NAME`, and those of the `related` objects that a line names, unless their
    /// API path is `missing`.
    pub(crate) fn new(
        lines: Vec<String>,
        namespace: &str,
        related: Vec<WhyReference>,
        missing: &BTreeSet<String>,
    ) -> Self {
        // A log is the task's own text.
        let own = lines
            .iter()
            .filter(|line| !line.trim_start().starts_with("log: "));
        let all: Vec<&str> = own.flat_map(|line| words(line)).collect();
        let phrases = all.windows(2).map(|pair| pair.join(" "));
        let phrases: BTreeSet<_> = phrases.chain(all.iter().map(|&word| word.into())).collect();
        let related = related
            .into_iter()
            .filter(|one| phrases.contains(&one.text));
        let subject = lines.first().and_then(|summary| words(summary).next());
        let others = all.iter().filter(|word| Some(**word) != subject);
        let named = others.filter_map(|word| WhyReference::parse(word, namespace));
        let exists = |one: &WhyReference| !missing.contains(&one.path());
        let references = named.chain(related).filter(exists).collect();
        let mut lines = lines.into_iter();
        Self {
            api_version: API_VERSION.to_owned(),
            summary: lines.next().unwrap_or_default(),
            lines: lines.collect(),
            references,
            problem_conditions: Vec::new(),
        }
    }
}

/// Splits a line at all characters that a name cannot have.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"-._/".contains(c));
    words.filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_the_other_objects_that_the_lines_name() {
        let lines = [
            "deployment/web is not rolled out",
            "3 Pods, e.g. pod/web-1.a: is not scheduled; see `stoa why agent/a3`",
            "  2 agents (a1, a22): TooLarge: image docker.io/pod/x",
            "  log: cannot reach service/db",
            "pool eng.batch: share 0.1",
            "service/gone does not exist, nor does storageclass/s",
            "changes wait for `stoa rollout resume deployment/web`",
        ];
        let agents = ["a1", "a2"].map(WhyReference::agent);
        let pools = ["eng", "eng.batch"].map(WhyReference::pool);
        let why = Why::new(
            lines.map(String::from).into(),
            "n",
            [agents, pools].concat(),
            &[
                "/api/v1/namespaces/n/services/gone".to_owned(),
                "/apis/storage.k8s.io/v1/storageclasses/s".to_owned(),
            ]
            .into(),
        );
        let found = why.references.iter().map(|one| {
            let namespace = one.namespace.as_deref().unwrap_or("-");
            format!("{}: {} {namespace} {}", one.text, one.resource, one.name)
        });
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                "a1: agents - a1",
                "agent/a3: agents - a3",
                "pod/web-1.a: pods n web-1.a",
                "pool eng.batch: resourcepools - eng.batch",
            ]
        );
        assert_eq!((why.summary.as_str(), why.lines.len()), (lines[0], 6));
    }
}
