//! Applies manifests: creates missing objects and patches those that differ.
//!
//! A file is one transaction wherever it fits into one. Otherwise `check` looks for invalid objects,
//! and `steps` writes them in order until the first error.

mod plan;

mod transaction;

mod rejection;

mod check;

mod steps;

mod dependencies;

mod managed_fields;

mod pipeline;

mod single;

mod server;

use serde_json::Value;
use stoa_apiserver::apply_order::{self, ApplyObject, ApplyResource};
use stoa_manifests::kinds::API_VERSION;
use stoa_objects::registry::builtin::admission;
use stoa_objects::strategic::three_way;

use self::rejection::TransactionFailure;
use crate::cluster::ClusterConnection;
use crate::effect::{self, WriteMode};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectIdentity, clear_resource_version};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::output;
use crate::source::{FieldValidationArg, ManifestObject};
use crate::target::TargetObject;

pub(crate) use server::JSON_PATCH;
pub(crate) use single::MERGE_PATCH;

/// Number of objects in one step of a file that needs several. That many tasks of a few kilobytes fit
/// in one request.
pub(crate) const BATCH_MAX: usize = 128;

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The hint for manifests that were rejected as a whole.
pub(crate) const FIX_OR_CONTINUE: &str =
    "fix them, or apply only the valid documents with --continue-on-error";

/// Options for applying manifests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// Fail if the objects do not fit into one transaction.
    pub(crate) atomic: bool,
    /// Use server-side apply, which tracks field ownership.
    pub(crate) server_side: bool,
    /// With `server_side`: take ownership of fields that other managers own.
    pub(crate) force_conflicts: bool,
    /// Do a server-side dry run.
    pub(crate) dry_run: bool,
    /// Apply the valid objects even if others are invalid.
    pub(crate) continue_on_error: bool,
    /// Do not print the server's warnings.
    pub(crate) quiet: bool,
    /// How the server handles unknown fields.
    pub(crate) validation: FieldValidationArg,
}

impl Options {
    fn warn(self, warnings: &[String]) {
        if !self.quiet {
            output::warn(warnings);
        }
    }

    /// A dry run goes on, because it changes nothing and should show every error.
    const fn stops_at_error(self) -> bool {
        !self.continue_on_error && !self.dry_run
    }

    const fn write_mode(self) -> WriteMode {
        if self.dry_run {
            WriteMode::DryRun
        } else {
            WriteMode::Persisted
        }
    }
}

/// The effect of an apply on one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplyAction {
    /// The object was created.
    Created,
    /// The object was updated.
    Configured,
    /// The object already matched the manifest.
    Unchanged,
}

impl ApplyAction {
    /// Returns the word that kubectl prints for this action.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
        }
    }
}

/// An applied object.
#[derive(Clone, Debug)]
pub(crate) struct Applied {
    /// The object's kind.
    pub(crate) kind: DiscoveredKind,
    /// Whether the object was created, updated or unchanged.
    pub(crate) action: ApplyAction,
    /// The object as now stored.
    pub(crate) object: Value,
    /// Where its manifest is.
    pub(crate) location: String,
    /// The effect on running tasks, if any.
    pub(crate) effect: Option<String>,
}

impl Applied {
    /// Builds the result from the server's response. `before` is the previous object, if there was
    /// one.
    fn new(
        prepared: &PreparedObject,
        before: Option<&Value>,
        object: Value,
        options: Options,
    ) -> Self {
        // The server's defaults may have undone a change. A dry run keeps the resourceVersion.
        let version = |object| ObjectIdentity::of(object).resource_version;
        let action = match before {
            None => ApplyAction::Created,
            Some(before) if options.dry_run && *before == object => ApplyAction::Unchanged,
            Some(before) if !options.dry_run && version(before) == version(&object) => {
                ApplyAction::Unchanged
            }
            Some(_) => ApplyAction::Configured,
        };
        let effect = if action == ApplyAction::Configured
            && let Some(before) = before
        {
            effect::describe(&prepared.kind.kind, before, &object, options.write_mode())
        } else {
            None
        };
        Self {
            kind: prepared.kind.clone(),
            action,
            location: prepared.location.clone(),
            effect,
            object,
        }
    }

    /// Returns a line such as `task.stoa.dev/x configured; its process is replaced`. Scripts parse
    /// the first two words.
    pub(crate) fn result_line(&self, suffix: &str) -> String {
        let line = format!("{} {}{suffix}", self.label(), self.action.as_str());
        match &self.effect {
            Some(effect) => format!("{line}; {effect}"),
            None => line,
        }
    }

    /// Returns a label such as `task.stoa.dev/x`.
    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.kind.label(), self.name())
    }

    /// Returns a reference to the object.
    pub(crate) fn target(&self) -> CliResult<TargetObject> {
        Ok(TargetObject {
            kind: self.kind.clone(),
            namespace: self.namespace().to_owned(),
            name: TargetName::new(self.name())?,
        })
    }

    /// `metadata.name`.
    pub(crate) fn name(&self) -> &str {
        ObjectIdentity::of(&self.object).name
    }

    /// `metadata.namespace`.
    pub(crate) fn namespace(&self) -> &str {
        ObjectIdentity::of(&self.object)
            .namespace
            .unwrap_or_default()
    }
}

/// An object that is ready to be sent.
#[derive(Clone, Debug)]
struct PreparedObject {
    kind: DiscoveredKind,
    namespace: String,
    name: TargetName,
    object: Value,
    location: String,
}

impl PreparedObject {
    fn label(&self) -> String {
        format!("{}/{}", self.kind.label(), self.name)
    }

    /// Returns true if this is the CustomResourceDefinition of the other object's kind.
    fn defines(&self, other: &Self) -> bool {
        self.kind.kind == "CustomResourceDefinition"
            && self.name.split_once('.') == Some((&other.kind.plural, &other.kind.group))
    }

    /// Returns true for a task or a group, which enters a queue when it is created.
    fn is_queued(&self) -> bool {
        self.kind.api_version() == API_VERSION && matches!(&*self.kind.kind, "Task" | "TaskGroup")
    }

    /// Returns the object as a client-side apply leaves it, before the server's defaults.
    fn merged(&self, live: Option<&Value>) -> Value {
        let mut object = live.cloned().unwrap_or_default();
        let kind = &self.kind;
        three_way::apply(&kind.api_version(), &kind.kind, &mut object, &self.object);
        if live.is_none() {
            clear_resource_version(&mut object);
        }
        object
    }
}

/// Receives the result of each object once it is written.
pub(crate) type OnApplied<'a> = dyn FnMut(&Applied) -> CliResult + Send + 'a;

/// Applies objects in dependency order, and calls `on_applied` for each result.
pub(crate) async fn apply_all(
    cluster: &ClusterConnection,
    objects: Vec<ManifestObject>,
    options: Options,
    on_applied: &mut OnApplied<'_>,
) -> CliResult<Vec<Applied>> {
    let kinds = Kinds::discover(cluster).await?;
    let is_all_or_nothing = options.atomic || (objects.len() > 1 && !options.continue_on_error);
    let stages = group_into_stages(objects, &kinds, &cluster.namespace);
    let stages = Box::pin(pipeline::parents_first(cluster, &kinds, stages)).await;
    let together = if is_all_or_nothing {
        Box::pin(apply_together(cluster, &kinds, &stages, options)).await?
    } else {
        None
    };
    let applied = match together {
        Some(applied) => {
            applied.iter().try_for_each(on_applied)?;
            applied
        }
        None => Box::pin(steps::apply(cluster, kinds, stages, options, on_applied)).await?,
    };
    if options.atomic {
        options.warn(&webhook_warnings(&applied));
    }
    options.warn(&pipeline::warnings(&applied));
    Ok(applied)
}

/// Applies all objects in one transaction. Returns `None` if they need several steps, and none of
/// them is known to be invalid.
async fn apply_together(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    stages: &[Vec<ManifestObject>],
    options: Options,
) -> CliResult<Option<Vec<Applied>>> {
    let given = stages.iter().flatten();
    let prepared: CliResult<Vec<_>> = given
        .map(|it| prepare(kinds, cluster, it.clone()))
        .collect();
    let waits = !options.atomic && !options.dry_run;
    let result = match prepared {
        Ok(objects) if waits && dependencies::has_any(&objects) => Err(TransactionFailure::Unfit(
            CliError::new("a workload waits for another"),
        )),
        Ok(objects) => transaction::apply(cluster, &objects, options).await,
        // The file may define the kind.
        Err(error) => Err(TransactionFailure::Unfit(error)),
    };
    let refusal = match result {
        Ok(applied) => return Ok(Some(applied)),
        Err(TransactionFailure::Failed(error)) => return Err(error),
        Err(TransactionFailure::Refused(error)) => Some(error),
        Err(TransactionFailure::Unfit(error)) if options.atomic => {
            let text = format!("nothing was applied: {error}");
            let hint = "without --atomic, a file that does not fit into one transaction is applied in steps";
            return Err(CliError::new(text).with_code(error.code()).hint(hint));
        }
        Err(TransactionFailure::Unfit(_)) => None,
    };

    // A transaction reports only its first error, and the check misses those that objects cause together.
    reject_all(&check::failures(cluster, kinds, stages, options).await)?;
    reject_all(refusal.as_slice()).map(|()| None)
}

/// Warns of each changed webhook configuration that precedes other changes of its transaction.
fn webhook_warnings(applied: &[Applied]) -> Vec<String> {
    let changed = applied
        .iter()
        .rev()
        .filter(|one| one.action != ApplyAction::Unchanged);
    changed
        .skip_while(|one| one.kind.group == admission::GROUP)
        .filter(|one| matches!(one.kind.id(), (admission::GROUP, admission::MUTATING | admission::VALIDATING)))
        .map(|one| format!("{} takes effect after this transaction; to admit the other objects with it, omit --atomic", one.label()))
        .collect()
}

/// Fails if the server refuses any object.
fn reject_all(failures: &[CliError]) -> CliResult {
    let Some(first) = failures.first() else {
        return Ok(());
    };
    let texts: Vec<_> = failures.iter().map(CliError::text).collect();
    let text = format!(
        "{}\nerror: the manifests have problems; nothing was applied",
        texts.join("\nerror: ")
    );
    Err(CliError::new(text)
        .with_code(first.code())
        .hint(FIX_OR_CONTINUE))
}

/// Groups objects into stages. Each stage may depend on earlier ones.
fn group_into_stages(
    objects: Vec<ManifestObject>,
    kinds: &Kinds,
    namespace: &str,
) -> Vec<Vec<ManifestObject>> {
    let described = objects.iter().map(|given| ApplyObject {
        manifest: &given.object,
        resource: kinds.for_object(&given.object).map(|kind| ApplyResource {
            id: kind.id(),
            namespaced: kind.namespaced,
        }),
    });
    let batches = apply_order::batches(&Vec::from_iter(described), Some(namespace));
    let mut objects = Vec::from_iter(objects.into_iter().map(Some));
    let stages = batches
        .into_iter()
        .map(|batch| Vec::from_iter(batch.into_iter().filter_map(|n| objects[n].take())));
    stages.flat_map(dependencies::split).collect()
}

fn prepare(
    kinds: &Kinds,
    cluster: &ClusterConnection,
    given: ManifestObject,
) -> CliResult<PreparedObject> {
    let TargetObject {
        kind,
        namespace,
        name,
    } = TargetObject::from_manifest(cluster, kinds, &given)?;
    let ManifestObject {
        mut object,
        location,
    } = given;
    if kind.namespaced {
        object["metadata"]["namespace"] = Value::String(namespace.clone());
    }
    Ok(PreparedObject {
        kind,
        namespace,
        name,
        object,
        location,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dependencies_are_applied_first() {
        let file = [
            (API_VERSION, "Task"),
            (API_VERSION, "Reservation"),
            (API_VERSION, "Framework"),
            (API_VERSION, "ResourcePool"),
            ("v1", "Namespace"),
        ];
        let given = file.map(|(api_version, kind)| ManifestObject {
            object: json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}}),
            location: kind.to_owned(),
        });
        let stages = group_into_stages(given.to_vec(), &Kinds::built_in(), "a");
        let found: Vec<_> = stages.iter().map(|stage| &*stage[0].location).collect();
        let reversed: Vec<_> = file.iter().rev().map(|(_, kind)| *kind).collect();
        assert_eq!(found, reversed);
    }
}
