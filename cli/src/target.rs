//! Resolves command-line arguments to objects: `KIND NAME...`, `KIND/NAME ...`, a whole kind, or
//! manifests.

use serde_json::Value;

use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::{DiscoveredKind, Kinds};

/// A kind and an optional name from the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResourceArg {
    /// The kind.
    pub(crate) kind: DiscoveredKind,
    /// The name, or `None` for all objects that match the selector.
    pub(crate) name: Option<String>,
}

/// Parses `KIND[,KIND...] [NAME...]` or `KIND/NAME...`.
pub(crate) fn parse(kinds: &Kinds, words: &[String]) -> CliResult<Vec<ResourceArg>> {
    let Some(first) = words.first() else {
        return Err(
            CliError::usage("no kind specified").hint("e.g. `tasks`, `task NAME` or `task/NAME`")
        );
    };
    if first.contains('/') {
        return words
            .iter()
            .map(|word| parse_kind_slash_name(kinds, word))
            .collect();
    }
    let found = kinds.resolve_all(first)?;
    let names = &words[1..];
    if let Some(word) = names.iter().find(|name| name.contains('/')) {
        return Err(CliError::usage(format!(
            "cannot mix the forms KIND NAME ({first}) and KIND/NAME ({word})"
        ))
        .hint("use KIND NAME NAME..., or KIND/NAME KIND/NAME..."));
    }
    if names.is_empty() {
        return Ok(found
            .into_iter()
            .map(|kind| ResourceArg {
                kind: kind.clone(),
                name: None,
            })
            .collect());
    }
    let all = found.into_iter().flat_map(|kind| {
        names.iter().map(|name| ResourceArg {
            kind: kind.clone(),
            name: Some(name.clone()),
        })
    });
    Ok(all.collect())
}

/// Parses one `KIND/NAME`.
pub(crate) fn parse_kind_slash_name(kinds: &Kinds, word: &str) -> CliResult<ResourceArg> {
    match word.split_once('/') {
        Some((kind, name)) if !name.is_empty() && !name.contains('/') => Ok(ResourceArg {
            kind: kinds.resolve(kind)?.clone(),
            name: Some(name.to_owned()),
        }),
        Some(_) | None => Err(CliError::usage(format!("{word:?} does not name an object"))
            .hint("use KIND/NAME, e.g. task/count-words")),
    }
}

/// Like [`parse`], but requires a name for every target.
pub(crate) fn parse_named(
    kinds: &Kinds,
    words: &[String],
) -> CliResult<Vec<(DiscoveredKind, String)>> {
    let targets = parse(kinds, words)?;
    let named = targets.into_iter().map(|target| match target.name {
        Some(name) => Ok((target.kind, name)),
        None => Err(
            CliError::usage(format!("no {} name specified", target.kind.singular))
                .hint(format!("use {}/NAME", target.kind.singular)),
        ),
    });
    named.collect()
}

/// A reference to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetObject {
    /// Its kind.
    pub(crate) kind: DiscoveredKind,
    /// Its namespace. Ignored for cluster-scoped kinds.
    pub(crate) namespace: String,
    /// Its name.
    pub(crate) name: String,
}

impl TargetObject {
    /// Returns a reference to the object that a manifest defines.
    pub(crate) fn from_manifest(
        cluster: &ClusterConnection,
        kinds: &Kinds,
        object: &Value,
    ) -> CliResult<Self> {
        let header = ObjectHeader::of(object);
        let kind = kinds.for_object(object).cloned().ok_or_else(|| {
            CliError::new(format!(
                "the server does not recognize kind {:?} in {:?}",
                header.kind, header.api_version
            ))
        })?;
        Ok(Self {
            kind,
            namespace: header
                .metadata
                .namespace
                .unwrap_or(&cluster.namespace)
                .to_owned(),
            name: header.metadata.name.to_owned(),
        })
    }

    /// Returns the object's API path.
    pub(crate) fn path(&self) -> String {
        self.kind.object_path(&self.namespace, &self.name)
    }

    /// Returns a label such as `task.stoa.dev/x`.
    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.kind.label(), self.name)
    }
}

/// Returns the named objects in the command's namespace.
pub(crate) fn by_name(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    words: &[String],
) -> CliResult<Vec<TargetObject>> {
    let named = parse_named(kinds, words)?.into_iter();
    let named = named.map(|(kind, name)| TargetObject {
        kind,
        namespace: cluster.namespace.clone(),
        name,
    });
    Ok(named.collect())
}

/// Lists all objects of the named kinds, optionally filtered by a label selector.
pub(crate) async fn by_selector(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    words: &[String],
    selector: Option<&str>,
) -> CliResult<Vec<TargetObject>> {
    let mut found = Vec::new();
    for target in parse(kinds, words)? {
        let mut path = target.kind.collection_path(Some(&cluster.namespace));
        if let Some(selector) = selector {
            path = with_query(&path, &[("labelSelector", selector)]);
        }
        let list = cluster.fetch(CliRequest::get(path)).await?;
        let items = list["items"].as_array().into_iter().flatten();
        let names = items.map(|item| ObjectIdentity::of(item).name);
        found.extend(names.map(|name| TargetObject {
            kind: target.kind.clone(),
            namespace: cluster.namespace.clone(),
            name: name.to_owned(),
        }));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_style_targets_are_parsed() {
        let kinds = Kinds::built_in();
        let table = [
            ("tasks", "task:-"),
            ("tk a b", "task:a task:b"),
            ("task/a agent/b", "task:a agent:b"),
            ("tk,ag x", "task:x agent:x"),
            ("task/a b", "error"),
            ("task a/b", "error"),
            ("task/", "error"),
            ("nonsense", "error"),
            ("", "error"),
        ];
        for (line, expected) in table {
            let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            let got = parse(&kinds, &words).map_or("error".to_owned(), |targets| {
                let each = targets
                    .iter()
                    .map(|t| format!("{}:{}", t.kind.singular, t.name.as_deref().unwrap_or("-")));
                each.collect::<Vec<_>>().join(" ")
            });
            assert_eq!(got, expected, "{line}");
        }
    }
}
