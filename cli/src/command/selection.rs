//! The flags with which several commands select objects.

use crate::exit::CliResult;
use crate::kinds::DiscoveredKind;
use crate::output;
use crate::selection::{Selected, SelectionArgs};
use crate::source::ManifestFlags;
use crate::target::TargetObject;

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
    pub(super) fn args(&self) -> SelectionArgs<'_> {
        SelectionArgs {
            manifests: Some(&self.manifests),
            labels: self.selector.as_deref(),
            ..SelectionArgs::of(&self.words)
        }
    }

    /// Skips the objects of manifests whose kind the command does not apply to.
    pub(super) fn skip_other_kinds(
        &self,
        selected: &mut Selected<TargetObject>,
        applies: impl Fn(&DiscoveredKind) -> bool,
    ) -> CliResult {
        if self.manifests.files.is_empty() {
            return Ok(());
        }
        let skipped = selected.targets.extract_if(.., |one| !applies(&one.kind));
        let skipped: Vec<_> = skipped.map(|one| one.label()).collect();
        if skipped.is_empty() {
            return Ok(());
        }
        output::warn(&[format!(
            "skipping {}, for which kubectl would fail",
            skipped.join(", ")
        )]);
        selected.require_any()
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
    pub(super) fn args<'a>(&'a self, words: &'a [String]) -> SelectionArgs<'a> {
        SelectionArgs {
            labels: self.selector.as_deref(),
            all: self.all,
            ..SelectionArgs::of(words)
        }
    }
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
