//! API discovery: the kinds that the server supports, and the resolution of names, short names and
//! categories.

mod discovery;

use std::collections::BTreeSet;

use serde_json::Value;
use stoa_manifests::kinds::definitions;

use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectHeader;
use crate::name::TargetName;

const ACCEPT_AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// An API resource type, as reported by discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiscoveredKind {
    /// Empty for the core group.
    pub(crate) group: String,
    /// E.g. `v1`.
    pub(crate) version: String,
    /// E.g. `Task`.
    pub(crate) kind: String,
    /// E.g. `tasks`.
    pub(crate) plural: String,
    /// E.g. `task`.
    pub(crate) singular: String,
    /// E.g. `tk`.
    pub(crate) short_names: Vec<String>,
    /// E.g. `all`.
    pub(crate) categories: Vec<String>,
    /// False for cluster-scoped kinds.
    pub(crate) namespaced: bool,
    /// The supported verbs.
    pub(crate) verbs: Vec<String>,
}

impl DiscoveredKind {
    /// Returns the group and the plural.
    pub(crate) fn id(&self) -> (&str, &str) {
        (&self.group, &self.plural)
    }

    /// Returns `group/version`, or `v1`.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns the collection path, across all namespaces if `namespace` is `None`.
    pub(crate) fn collection_path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() {
            "/api"
        } else {
            "/apis"
        };
        let base = format!("{root}/{}", self.api_version());
        if self.namespaced
            && let Some(namespace) = namespace.map(path_segment)
        {
            format!("{base}/namespaces/{namespace}/{}", self.plural)
        } else {
            format!("{base}/{}", self.plural)
        }
    }

    /// Returns the path of one object.
    pub(crate) fn object_path(&self, namespace: &str, name: &TargetName) -> String {
        let collection = self.collection_path(Some(namespace));
        format!("{collection}/{}", name.segment())
    }

    /// Returns the `task.stoa.dev` in `task.stoa.dev/x`.
    pub(crate) fn label(&self) -> String {
        if self.group.is_empty() {
            self.singular.clone()
        } else {
            format!("{}.{}", self.singular, self.group)
        }
    }

    /// Returns true if `word` is this kind's plural, singular, short name or kind, with or without
    /// the group.
    fn matches_name(&self, word: &str) -> bool {
        let (name, group) = word
            .split_once('.')
            .map_or((word, None), |(n, g)| (n, Some(g)));
        let of_group = group.is_none_or(|group| {
            let versioned = group
                .strip_prefix(&self.version)
                .and_then(|g| g.strip_prefix('.'));
            group == self.group || versioned == Some(&self.group)
        });
        let name = name.to_lowercase();
        of_group
            && (name == self.plural
                || name == self.singular
                || name == self.kind.to_lowercase()
                || self.short_names.contains(&name))
    }
}

/// All kinds that the server supports, core group first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kinds(pub(crate) Vec<DiscoveredKind>);

impl Kinds {
    /// Fetches the kinds through API discovery.
    pub(crate) async fn discover(cluster: &ClusterConnection) -> CliResult<Self> {
        let core = cluster
            .fetch(CliRequest::get("/api").accept(ACCEPT_AGGREGATED))
            .await?;
        let groups = cluster
            .fetch(CliRequest::get("/apis").accept(ACCEPT_AGGREGATED))
            .await?;
        let mut kinds = discovery::parse(&core)?;
        kinds.extend(discovery::parse(&groups)?);
        Ok(Self(kinds))
    }

    /// Returns the built-in kinds, without contacting a server.
    pub(crate) fn built_in() -> Self {
        let ours = definitions().into_iter().map(|definition| {
            let spec = definition.spec.clone();
            let names = definition.spec.names;
            DiscoveredKind {
                group: spec.group,
                version: stoa_manifests::kinds::VERSION.to_owned(),
                kind: names.kind,
                plural: names.plural,
                singular: names.singular.unwrap_or_default(),
                short_names: names.short_names.unwrap_or_default(),
                categories: names.categories.unwrap_or_default(),
                namespaced: spec.scope == "Namespaced",
                verbs: Vec::new(),
            }
        });
        Self(core_kinds().into_iter().chain(ours).collect())
    }

    /// Returns the kind that `word` names.
    pub(crate) fn resolve(&self, word: &str) -> CliResult<&DiscoveredKind> {
        self.0
            .iter()
            .find(|kind| kind.matches_name(word))
            .ok_or_else(|| {
                CliError::new(format!("the server has no kind {word:?}"))
                    .hint("`stoa api-resources` lists them")
            })
    }

    /// Resolves a comma-separated list of kinds, expanding categories.
    pub(crate) fn resolve_all(&self, words: &str) -> CliResult<Vec<&DiscoveredKind>> {
        let mut found: Vec<&DiscoveredKind> = Vec::new();
        for word in words.split(',').filter(|word| !word.is_empty()) {
            let of_category = |kind: &&DiscoveredKind| kind.categories.iter().any(|c| c == word);
            let members: Vec<_> = self.0.iter().filter(of_category).collect();
            let named = if members.is_empty() {
                vec![self.resolve(word)?]
            } else {
                members
            };
            found.extend(named);
        }
        let mut seen = BTreeSet::new();
        found.retain(|kind| seen.insert((kind.group.clone(), kind.plural.clone())));
        Ok(found)
    }

    /// Returns the kind that matches the object's `apiVersion` and `kind`.
    pub(crate) fn for_object(&self, object: &Value) -> Option<&DiscoveredKind> {
        let header = ObjectHeader::of(object);
        self.0
            .iter()
            .find(|k| k.kind == header.kind && k.api_version() == header.api_version)
    }
}

/// The core kinds every Stoa server has.
fn core_kinds() -> Vec<DiscoveredKind> {
    let row =
        |group: &str, kind: &str, plural: &str, short: &str, namespaced: bool| DiscoveredKind {
            group: group.to_owned(),
            version: "v1".to_owned(),
            kind: kind.to_owned(),
            plural: plural.to_owned(),
            singular: kind.to_lowercase(),
            short_names: vec![short.to_owned()],
            namespaced,
            ..DiscoveredKind::default()
        };
    let definitions = "customresourcedefinitions";
    vec![
        row("", "Namespace", "namespaces", "ns", false),
        row("", "ConfigMap", "configmaps", "cm", true),
        row("", "Secret", "secrets", "secret", true),
        row("", "ServiceAccount", "serviceaccounts", "sa", true),
        row("", "Event", "events", "ev", true),
        row("", "Pod", "pods", "po", true),
        row("batch", "Job", "jobs", "job", true),
        row("coordination.k8s.io", "Lease", "leases", "lease", true),
        row(
            "apiextensions.k8s.io",
            "CustomResourceDefinition",
            definitions,
            "crd",
            false,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plural_singular_and_short_names_resolve() {
        let kinds = Kinds::built_in();
        for word in [
            "task",
            "tasks",
            "Task",
            "tk",
            "tasks.stoa.dev",
            "task.v1.stoa.dev",
        ] {
            assert_eq!(kinds.resolve(word).unwrap().kind, "Task", "{word}");
        }
        assert!(kinds.resolve("tasks.example.com").is_err());
        assert!(kinds.resolve("taks").is_err());
    }

    #[test]
    fn category_expands_without_duplicates() {
        let kinds = Kinds::built_in();
        let found = kinds.resolve_all("stoa,tk,cm,").unwrap();
        // RunHistory and Upload are in no category.
        assert_eq!(found.len(), definitions().len() - 1);
    }

    #[test]
    fn paths_follow_scope_and_group() {
        let kinds = Kinds::built_in();
        let name = "x".parse().unwrap();
        let path = |word: &str| kinds.resolve(word).unwrap().object_path("n", &name);
        assert_eq!(path("task"), "/apis/stoa.dev/v1/namespaces/n/tasks/x");
        assert_eq!(path("agent"), "/apis/stoa.dev/v1/agents/x");
        assert_eq!(path("configmap"), "/api/v1/namespaces/n/configmaps/x");
        assert_eq!(path("namespace"), "/api/v1/namespaces/x");
    }

    #[test]
    fn a_name_cannot_address_another_object() {
        let kinds = Kinds::built_in();
        let kind = kinds.resolve("configmap").unwrap();
        let path = kind.object_path("n/../m", &"system:big?x#y %41".parse().unwrap());
        assert_eq!(
            path,
            "/api/v1/namespaces/n%2F..%2Fm/configmaps/system:big%3Fx%23y%20%2541"
        );
    }

    #[test]
    fn discovery_is_read() {
        let list = serde_json::json!({"items": [{"metadata": {"name": "stoa.dev"}, "versions": [
            {"version": "v1", "resources": [{"resource": "tasks", "scope": "Namespaced",
             "responseKind": {"group": "stoa.dev", "version": "v1", "kind": "Task"},
             "singularResource": "task", "verbs": ["get"], "shortNames": ["tk"]}]}]}]});
        let kinds = discovery::parse(&list).unwrap();
        assert_eq!(kinds[0].label(), "task.stoa.dev");
        assert!(kinds[0].namespaced);
    }
}
