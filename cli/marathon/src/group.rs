//! Walks Marathon's groups, and resolves the ids and dependencies of their apps and pods.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::deployment::ConvertedApp;
use crate::field::SourceField;
use crate::name::MarathonId;
use crate::{DEPENDS_ON, app, pod};

/// The apps and pods of one document, each with the apps and groups that it depends on.
#[derive(Debug, Default)]
pub(crate) struct GroupTree<'a> {
    apps: BTreeMap<MarathonId, (ConvertedApp, Vec<Dependency<'a>>)>,
}

/// The id of an app or group, and the field that names it.
type Dependency<'a> = (MarathonId, SourceField<'a>);

impl<'a> GroupTree<'a> {
    /// Adds an app, pod or group at the root.
    pub(crate) fn add(&mut self, source: &SourceField<'a>) {
        if source.has("apps") || source.has("groups") || source.has("pods") || source.has("scaleBy")
        {
            self.add_group(source, &MarathonId::default(), &[]);
        } else {
            self.add_app(source, &MarathonId::default(), &[]);
        }
    }

    fn add_group(
        &mut self,
        group: &SourceField<'a>,
        parent: &MarathonId,
        inherited: &[Dependency<'a>],
    ) {
        let id = parent.resolve(&group.get("id"));
        let needs = dependencies(group, (parent, &id), inherited);
        group.skip(&["version"]);
        group.get("scaleBy").unsupported("use `stoa scale`");
        group.get("enforceRole").unsupported("set role in each app");
        for source in [group.get("apps").items(), group.get("pods").items()].concat() {
            self.add_app(&source, &id, &needs);
        }
        for inner in group.get("groups").items() {
            self.add_group(&inner, &id, &needs);
        }
    }

    fn add_app(
        &mut self,
        source: &SourceField<'a>,
        group: &MarathonId,
        inherited: &[Dependency<'a>],
    ) {
        let field = source.get("id");
        let id = group.resolve(&field);
        if field.required_text().is_some() && id.is_root() {
            field.error("must name the app, e.g. /web");
        }
        let converted = if source.has("containers") {
            pod::convert(source, &id)
        } else {
            app::convert(source, &id)
        };
        let needs = dependencies(source, (group, &id), inherited);
        if self.apps.insert(id.clone(), (converted, needs)).is_some() {
            field.error(format!("{id} is defined twice"));
        }
    }

    pub(crate) fn into_manifests(self) -> Vec<Value> {
        let ids: Vec<_> = self.apps.keys().cloned().collect();
        let mut manifests = Vec::new();
        for (id, (mut app, needs)) in self.apps {
            let mut names = BTreeSet::new();
            for (needed, field) in needs {
                let mut members = ids.iter().filter(|other| other.is_in(&needed)).peekable();
                if members.peek().is_none() {
                    field.warn(format!(
                        "{needed} is not in this document; it is waited for only if the same command applies it"
                    ));
                    names.insert(needed.name());
                }
                names.extend(members.filter(|other| **other != id).map(MarathonId::name));
            }
            if !names.is_empty() {
                let names = Vec::from_iter(names).join(",");
                app.workload["metadata"]["annotations"][DEPENDS_ON] = names.into();
            }
            manifests.push(app.workload);
            manifests.append(&mut app.network);
        }
        manifests
    }
}

/// Both `db` and `../db` name a sibling: Marathon's releases differ in what a dependency is relative to.
fn dependencies<'a>(
    source: &SourceField<'a>,
    (group, id): (&MarathonId, &MarathonId),
    inherited: &[Dependency<'a>],
) -> Vec<Dependency<'a>> {
    let own = source.get("dependencies").items().into_iter().map(|item| {
        let goes_up = item.text().is_some_and(|text| text.starts_with(".."));
        (if goes_up { id } else { group }.resolve(&item), item)
    });
    own.chain(inherited.iter().cloned()).collect()
}
