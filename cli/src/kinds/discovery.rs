//! Reads an `APIGroupDiscoveryList`.

use serde::Deserialize;
use serde_json::Value;

use super::DiscoveredKind;
use crate::cluster::decode;
use crate::exit::CliResult;
use crate::header::{ObjectHeader, ObjectIdentity};

#[derive(Default, Deserialize)]
#[serde(default)]
struct GroupDiscovery<'a> {
    #[serde(borrow)]
    metadata: ObjectIdentity<'a>,
    versions: Vec<VersionDiscovery<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct VersionDiscovery<'a> {
    version: &'a str,
    resources: Vec<ResourceDiscovery<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceDiscovery<'a> {
    resource: String,
    singular_resource: &'a str,
    response_kind: ObjectHeader<'a>,
    scope: &'a str,
    short_names: Vec<String>,
    categories: Vec<String>,
    verbs: Vec<String>,
}

/// Returns the kinds. The first version of a group is the preferred one.
pub(super) fn parse(list: &Value) -> CliResult<Vec<DiscoveredKind>> {
    let groups: Option<Vec<GroupDiscovery<'_>>> = decode(&list["items"])?;
    let mut kinds = Vec::new();
    for group in groups.into_iter().flatten() {
        for VersionDiscovery { version, resources } in group.versions {
            kinds.extend(resources.into_iter().map(|one| DiscoveredKind {
                group: group.metadata.name.to_owned(),
                version: version.to_owned(),
                plural: one.resource,
                singular: match one.singular_resource {
                    "" => one.response_kind.kind.to_lowercase(),
                    singular => singular.to_owned(),
                },
                kind: one.response_kind.kind.to_owned(),
                short_names: one.short_names,
                categories: one.categories,
                namespaced: one.scope == "Namespaced",
                verbs: one.verbs,
            }));
        }
    }
    Ok(kinds)
}
