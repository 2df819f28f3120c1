//! `NamespaceRestorePlan`: what a restore does, from what the cluster has now.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use stoa_apiserver::backup::export::{ExportedObject, RESULTS};

use super::claims::ClaimToFill;
use super::directory::{
    BackupDirectory, BackupIndex, SavedClaim, SavedUpload, claim_part, image_part,
};
use super::exclusions::{Exclusions, UPLOADS, split};
use super::images::ImagePlan;
use super::objects::{Replacement, RestoredObject};
use super::overwrite::ClaimOverwrite;
use super::{CLAIMS, describe_missing, images, uploads, warning_line};
use crate::cluster::ClusterConnection;
use crate::exit::CliResult;
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output;

/// A backup, and the cluster that it is restored in.
#[derive(Clone, Copy)]
pub(super) struct RestoreInputs<'a> {
    pub(super) cluster: &'a ClusterConnection,
    pub(super) kinds: &'a Kinds,
    pub(super) dir: &'a BackupDirectory,
    pub(super) index: &'a BackupIndex,
    pub(super) exclusions: &'a Exclusions<'a>,
    /// No object is created or replaced.
    pub(super) is_data_only: bool,
    /// What exists is taken back to the backup.
    pub(super) overwrites: bool,
    /// It is restored under another name.
    pub(super) is_rehearsal: bool,
}

#[derive(Default)]
pub(super) struct NamespaceRestorePlan<'a> {
    pub(super) images: ImagePlan<'a>,
    pub(super) uploads: Vec<(&'a str, &'a SavedUpload)>,
    pub(super) objects: Vec<RestoredObject<'a>>,
    pub(super) claims: Vec<ClaimToFill>,
    pub(super) kept_claims: Vec<TargetName>,
    pub(super) overwrite: ClaimOverwrite,
    /// Why each object that would give access is not written, by its label.
    pub(super) withheld: BTreeMap<String, String>,
}

impl<'a> NamespaceRestorePlan<'a> {
    /// Fails before anything is written if an object cannot be restored.
    pub(super) async fn new(inputs: RestoreInputs<'a>) -> CliResult<Self> {
        let RestoreInputs { cluster, index, .. } = inputs;
        let mut plan = Self::default();
        let mut overwritten = Vec::new();
        for saved in &index.objects {
            let inspected = RestoredObject::inspect(cluster, inputs.kinds, saved).await;
            let object = inspected.map_err(|error| error.at(&saved.label()))?;
            if inputs.is_data_only && object.present.is_none() {
                output::warn(&[format!(
                    "{} does not exist, and --data-only creates nothing",
                    saved.label()
                )]);
                continue;
            }
            if let Some(data) = data_of(&object, index) {
                overwritten.extend(plan.add_claim(inputs, &object, data).await?);
            }
            plan.objects.push(object);
        }
        plan.images = Box::pin(images::plan(cluster, index)).await?;
        plan.uploads = Box::pin(uploads::missing(cluster, index)).await?;
        let restored = BTreeSet::from_iter(index.objects.iter().map(ExportedObject::label));
        plan.overwrite = Box::pin(ClaimOverwrite::plan(cluster, overwritten, &restored)).await?;

        if inputs.overwrites && !inputs.is_data_only {
            let stopped = BTreeSet::from_iter(
                plan.overwrite
                    .workloads
                    .iter()
                    .map(|workload| &workload.label),
            );
            for object in &mut plan.objects {
                let label = object.saved.label();
                let planned = Box::pin(object.plan_replacement(stopped.contains(&label))).await;
                planned.map_err(|error| error.at(&label))?;
            }
        }
        Ok(plan)
    }

    /// Returns the claim and its archive if its files are to be overwritten.
    async fn add_claim(
        &mut self,
        inputs: RestoreInputs<'_>,
        claim: &RestoredObject<'_>,
        data: &SavedClaim,
    ) -> CliResult<Option<(TargetName, PathBuf)>> {
        let name = claim.name.clone();
        let archive = data.archive.and(Some(inputs.dir.claim_file(&name)?));
        if !claim.has_data().await? {
            self.claims.push(ClaimToFill {
                name,
                archive,
                was_in_use: data.was_in_use,
                is_new: claim.present.is_none(),
            });
            return Ok(None);
        }
        match archive {
            Some(archive) if inputs.overwrites => return Ok(Some((name, archive))),
            Some(_) | None => self.kept_claims.push(name),
        }
        Ok(None)
    }

    /// Whether it writes anything.
    pub(super) fn changes_anything(&self) -> bool {
        !self.claims.is_empty()
            || !self.images.load.is_empty()
            || !self.uploads.is_empty()
            || self.loses_anything()
            || self.objects.iter().any(RestoredObject::is_new)
    }

    /// Whether it overwrites anything.
    pub(super) fn loses_anything(&self) -> bool {
        !self.overwrite.claims.is_empty()
            || self
                .objects
                .iter()
                .any(|object| object.replacement.is_some())
    }

    /// Verifies `all` files, or only those that the plan needs.
    pub(super) fn verify_archives(&self, inputs: RestoreInputs<'_>, all: bool) -> CliResult {
        let RestoreInputs { dir, index, .. } = inputs;
        let mut needed = BTreeSet::new();
        for image in &self.images.load {
            needed.insert(dir.image_file(&image.archive)?);
        }
        for (name, _) in &self.uploads {
            needed.insert(dir.upload_file(name)?);
        }
        needed.extend(self.claims.iter().filter_map(|claim| claim.archive.clone()));
        needed.extend(self.overwrite.claims.iter().map(|(_, file)| file.clone()));

        for (file, checksum) in dir.files(index)? {
            if all || needed.contains(&file) {
                checksum.verify(&file)?;
            }
        }
        Ok(())
    }

    /// Returns the parts that the namespace will lack, with the causes.
    pub(super) fn omissions(&self, inputs: RestoreInputs<'_>) -> BTreeMap<String, String> {
        let mut omitted = inputs.index.missing.clone();
        let kept = BTreeSet::from_iter(self.kept_claims.iter().map(|name| claim_part(name)));
        let claims = BTreeSet::from_iter(inputs.index.claims.keys().map(|name| claim_part(name)));
        omitted.retain(|part, _| {
            // A claim without any files fails when it is filled.
            if claims.contains(part) {
                return inputs.overwrites && kept.contains(part);
            }
            // Work that lacks its Upload is refused by itself, and ended work is never restored.
            !inputs.is_data_only && ![UPLOADS, RESULTS].contains(&split(part).0)
        });
        for name in &self.images.kept {
            omitted.remove(&image_part(name));
        }
        for name in self
            .images
            .forbidden
            .iter()
            .filter(|_| !inputs.is_data_only)
        {
            let cause = "only an administrator may load images".to_owned();
            omitted.insert(image_part(name), cause);
        }
        omitted
    }

    pub(super) fn describe_withheld(&self) -> Option<String> {
        let parts = describe_missing(&self.withheld);
        (!self.withheld.is_empty())
            .then(|| format!("left out, because this access may have been withdrawn: {parts}"))
    }

    /// Returns each step as a verb and its object.
    pub(super) fn steps(&self) -> Vec<(&'static str, String)> {
        let mut steps = Vec::from_iter(
            self.images
                .load
                .iter()
                .map(|image| ("load", format!("image {}", image.name))),
        );
        steps.extend(
            self.uploads
                .iter()
                .map(|(name, _)| ("send", uploads::part(name))),
        );
        let ClaimOverwrite {
            claims,
            workloads,
            deleted,
        } = &self.overwrite;
        steps.extend(workloads.iter().map(|workload| {
            (
                "stop",
                format!("{}, until the files are back", workload.label),
            )
        }));
        steps.extend(deleted.iter().map(|user| {
            (
                "delete",
                format!("{}, which uses a claim, and create it again", user.label),
            )
        }));
        steps.extend(
            claims
                .iter()
                .map(|(name, _)| ("replace", format!("ALL FILES of claim {name}"))),
        );
        for object in &self.objects {
            let label = object.saved.label();
            steps.push(match object.replacement {
                Some(Replacement::Update) => ("replace", label),
                Some(Replacement::Recreate) => {
                    ("replace", format!("{label}, by deleting and creating it"))
                }
                None if object.present.is_some() => ("keep", label),
                None => ("create", label),
            });
        }
        steps.extend(
            self.kept_claims
                .iter()
                .map(|name| ("keep", format!("the files of claim {name}"))),
        );
        for claim in &self.claims {
            let action = if claim.archive.is_some() {
                "import"
            } else {
                "await"
            };
            let exception = if claim.is_new {
                ", unless its volume was retained"
            } else {
                ""
            };
            steps.push((
                action,
                format!("the files of claim {}{exception}", claim.name),
            ));
        }
        steps
    }

    pub(super) fn warnings(&self, inputs: RestoreInputs<'_>) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.objects.iter().any(RestoredObject::is_new) {
            warnings.clone_from(&inputs.index.warnings);
        }
        warnings.extend(inputs.index.incompleteness());
        let withheld = self.describe_withheld();
        warnings.extend(withheld.map(|text| format!("{text}; see --restore-access")));
        let kept = self
            .objects
            .iter()
            .filter(|object| object.replacement.is_none() && object.differs());
        let kept = Vec::from_iter(kept.map(|object| object.saved.label()));
        if !kept.is_empty() {
            warnings.push(warning_line(
                "kept, although they differ from the backup",
                kept,
            ));
        }
        if inputs.overwrites && !self.kept_claims.is_empty() {
            let names = self.kept_claims.iter().map(ToString::to_string).collect();
            warnings.push(warning_line(
                "these claims keep their newer files, because the backup has none",
                names,
            ));
        }
        warnings
    }
}

/// Returns the record of a claim that had data.
pub(super) fn data_of<'a>(
    object: &RestoredObject<'_>,
    index: &'a BackupIndex,
) -> Option<&'a SavedClaim> {
    if object.saved.resource() != CLAIMS {
        return None;
    }
    index.claims.get(&*object.name)
}
