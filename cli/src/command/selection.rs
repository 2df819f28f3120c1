//! The flags with which `scale` and `rollout` select objects.

use super::apply::check_manifests;
use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::source::{FieldValidationArg, ManifestFlags};
use crate::target::{self, TargetObject};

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
        let found = if self.manifests.files.is_empty() {
            let targets = target::parse(&kinds, &self.words)?;
            let has_names = targets.iter().any(|target| target.name.is_some());
            if has_names && self.selector.is_some() {
                return Err(CliError::usage("names and -l cannot be combined"));
            }
            if has_names || (!all && self.selector.is_none()) {
                return target::by_name(cluster, &kinds, &self.words);
            }
            target::by_selector(cluster, &kinds, &self.words, self.selector.as_deref()).await?
        } else {
            let loaded = self.manifests.load(FieldValidationArg::Ignore)?;
            check_manifests(&loaded, false)?;
            let objects = loaded.objects.iter();
            let objects =
                objects.map(|one| TargetObject::from_manifest(cluster, &kinds, &one.object));
            let mut objects = objects.collect::<CliResult<Vec<_>>>()?;
            objects.retain(|one| applies(&one.kind.kind));
            objects
        };
        if found.is_empty() {
            return Err(CliError::new("no object matches").with_code(CliExitCode::NotFound));
        }
        Ok(found)
    }
}
