//! References to single objects, from `KIND/NAME` or from a manifest.

use serde_json::Value;

use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::source::ManifestObject;

/// A reference to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetObject {
    /// Its kind.
    pub(crate) kind: DiscoveredKind,
    /// Its namespace. Ignored for cluster-scoped kinds.
    pub(crate) namespace: String,
    /// Its name.
    pub(crate) name: TargetName,
}

impl TargetObject {
    /// Returns a reference to `KIND/NAME` in the command's namespace.
    pub(crate) async fn from_word(cluster: &ClusterConnection, word: &str) -> CliResult<Self> {
        let (kind, name) = split_kind_and_name(word)?;
        Ok(Self {
            kind: Kinds::discover(cluster).await?.resolve(kind)?.clone(),
            namespace: cluster.namespace.clone(),
            name,
        })
    }

    /// Returns a reference to the object that a manifest defines.
    pub(crate) fn from_manifest(
        cluster: &ClusterConnection,
        kinds: &Kinds,
        given: &ManifestObject,
    ) -> CliResult<Self> {
        let locate = |error: CliError| error.at(&given.location);
        let (kind, namespace) = collection_of(cluster, kinds, &given.object).map_err(locate)?;
        let name = match ObjectIdentity::of(&given.object).name {
            "" => Err(CliError::new("metadata.name is missing")
                .hint("only `stoa create` accepts metadata.generateName")),
            name => name.parse().map_err(CliError::new),
        };
        Ok(Self {
            kind: kind.clone(),
            namespace,
            name: name.map_err(locate)?,
        })
    }

    /// Returns the object's API path.
    pub(crate) fn path(&self) -> String {
        self.kind.object_path(&self.namespace, &self.name)
    }

    /// Returns the path of a subresource, or without one that of the object.
    pub(crate) fn subresource_path(&self, subresource: Option<&TargetName>) -> String {
        match subresource {
            Some(name) => format!("{}/{}", self.path(), name.segment()),
            None => self.path(),
        }
    }

    /// Returns a label such as `task.stoa.dev/x`.
    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.kind.label(), self.name)
    }
}

/// Splits `KIND/NAME`.
pub(crate) fn split_kind_and_name(word: &str) -> CliResult<(&str, TargetName)> {
    let pair = word.split_once('/').filter(|(kind, _)| !kind.is_empty());
    let pair = pair.and_then(|(kind, name)| Some((kind, name.parse().ok()?)));
    pair.ok_or_else(|| {
        CliError::usage(format!("{word:?} does not name an object"))
            .hint("use KIND/NAME, e.g. task/count-words")
    })
}

/// Returns the kind of a manifest and its namespace, which is empty for a cluster-scoped kind.
pub(crate) fn collection_of<'a>(
    cluster: &ClusterConnection,
    kinds: &'a Kinds,
    object: &Value,
) -> CliResult<(&'a DiscoveredKind, String)> {
    let ObjectHeader {
        api_version,
        kind,
        metadata,
    } = ObjectHeader::of(object);
    let kind = kinds.for_object(object).ok_or_else(|| {
        CliError::new(format!(
            "the server does not recognize kind {kind:?} in {api_version:?}"
        ))
        .hint(
            "check apiVersion and kind against `stoa api-resources`, or apply its \
             CustomResourceDefinition first, in a separate command",
        )
    })?;
    let namespace = match metadata.namespace {
        _ if !kind.namespaced => "",
        None | Some("") => &cluster.namespace,
        Some(own) if cluster.namespace_is_fixed && own != cluster.namespace => {
            let given = &cluster.namespace;
            let text = format!("metadata.namespace is {own:?}, but --namespace is {given:?}");
            return Err(CliError::new(text));
        }
        Some(own) => &own.parse::<TargetName>().map_err(CliError::new)?,
    };
    Ok((kind, namespace.to_owned()))
}
