//! The flags with which `scale`, `rollout`, `set` and `taint` select objects.

use super::apply::check_manifests;
use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::source::{FieldValidationArg, ManifestFlags};
use crate::target::{self, TargetObject};

/// The effects that a taint can have.
pub(super) const TAINT_EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Objects by name, by label or from manifests.
#[derive(Debug, clap::Args)]
pub(super) struct SelectionFlags {
    /// KIND NAME... or KIND/NAME...
    #[arg(
        value_name = "KIND[/NAME]",
        required_unless_present = "files",
        conflicts_with = "files"
    )]
    words: Vec<String>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Select the objects of KIND that match this label selector
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "files")]
    selector: Option<String>,
}

impl SelectionFlags {
    /// Returns the selected objects. With `all`, a kind without names means all its objects. Of
    /// manifests, only those count whose kind `applies` accepts.
    pub(super) async fn objects(
        &self,
        cluster: &ClusterConnection,
        all: bool,
        applies: impl Fn(&str) -> bool,
    ) -> CliResult<Vec<TargetObject>> {
        let kinds = Kinds::discover(cluster).await?;
        if self.manifests.files.is_empty() {
            return select(cluster, &kinds, &self.words, self.selector.as_deref(), all).await;
        }
        let loaded = self.manifests.load(FieldValidationArg::Ignore)?;
        check_manifests(&loaded, false)?;
        let objects = loaded.objects.iter();
        let objects = objects.map(|one| TargetObject::from_manifest(cluster, &kinds, &one.object));
        let mut objects = objects.collect::<CliResult<Vec<_>>>()?;
        objects.retain(|one| applies(&one.kind.kind));
        at_least_one(objects)
    }
}

/// The alternatives to names, for commands whose arguments also have changes.
#[derive(Debug, clap::Args)]
pub(super) struct SelectorFlags {
    /// Select the objects of KIND that match this label selector
    #[arg(short = 'l', long, global = true, value_name = "LABELS")]
    selector: Option<String>,
    /// Select all objects of KIND
    #[arg(long, global = true)]
    all: bool,
}

impl SelectorFlags {
    /// Returns the objects that the flags and `words` select.
    pub(super) async fn objects(
        &self,
        cluster: &ClusterConnection,
        words: &[String],
    ) -> CliResult<Vec<TargetObject>> {
        let kinds = Kinds::discover(cluster).await?;
        select(cluster, &kinds, words, self.selector.as_deref(), self.all).await
    }
}

async fn select(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    words: &[String],
    selector: Option<&str>,
    all: bool,
) -> CliResult<Vec<TargetObject>> {
    let targets = target::parse(kinds, words)?;
    let has_names = targets.iter().any(|target| target.name.is_some());
    if has_names && selector.is_some() {
        return Err(CliError::usage("names and -l cannot be combined"));
    }
    if has_names || (!all && selector.is_none()) {
        return target::by_name(cluster, kinds, words);
    }
    at_least_one(target::by_selector(cluster, kinds, words, selector).await?)
}

fn at_least_one(found: Vec<TargetObject>) -> CliResult<Vec<TargetObject>> {
    if found.is_empty() {
        return Err(CliError::new("no object matches").with_code(CliExitCode::NotFound));
    }
    Ok(found)
}

/// Splits arguments into those that name objects, and changes such as `a=b`, `a-` and `a:NoExecute`.
pub(super) fn split_at_changes(words: &[String]) -> (&[String], &[String]) {
    let is_change = |word: &String| {
        word.contains('=')
            || (word.len() > 1 && word.ends_with('-'))
            || TAINT_EFFECTS.contains(&word.rsplit(':').next().unwrap_or_default())
    };
    words.split_at(words.iter().position(is_change).unwrap_or(words.len()))
}
