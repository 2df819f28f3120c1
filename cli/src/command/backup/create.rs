//! `stoa backup create`. A part that fails does not keep the others from being saved. A repeated command
//! keeps the archives of claims that an interrupted one has completed.

use std::path::{Path, PathBuf};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_apiserver::backup::export::{ExportedObject, RESULTS};
use stoa_manifests::storage;
use tokio_util::sync::CancellationToken;

use super::directory::{
    ArchiveChecksum, BackupDirectory, BackupIndex, INTERRUPTED, claim_part, image_part,
    special_files_part,
};
use super::exclusions::{ExcludeFlags, Exclusions};
use super::{contents, images, results, uploads, warning_line};
use crate::cluster::ClusterConnection;
use crate::command::claim::consumers::ClaimConsumers;
use crate::command::claim::export::ExportConsistencyFlags;
use crate::command::claim::{self, ClaimTransfer};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::runtime::shutdown_token;
use crate::{ambient, output};

const REPEAT: &str = "repeat the command to complete the backup";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// A new or empty directory, or that of an interrupted backup
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Encrypts the objects, including Secrets; `openssl rand -base64 32` prints a key
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Save these claims without their files, e.g. those of a CSI driver
    #[arg(long, value_delimiter = ',', value_name = "CLAIM")]
    skip_data: Vec<TargetName>,
    #[command(flatten)]
    exclude: ExcludeFlags,
    #[command(flatten)]
    consistency: ExportConsistencyFlags,
    /// Exit with 0 if parts are missing, so that the next step can copy the rest; `backup verify`
    /// then fails
    #[arg(long)]
    allow_incomplete: bool,
    /// Only print the plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

impl Args {
    fn skips(&self, claim: &str) -> bool {
        self.skip_data.iter().any(|name| **name == *claim)
    }
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let dir = BackupDirectory::new(&args.dir, &args.key_file)?;
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let exclusions = args.exclude.resolve(&kinds);
    let (mut index, ended) = Box::pin(read_namespace(&cluster, &kinds, &exclusions)).await?;
    let _lock = (!args.dry_run).then(|| dir.lock()).transpose()?;
    let earlier = dir.unfinished(&index.namespace)?.unwrap_or_default();
    print_plan(&index, &args)?;
    if args.dry_run {
        output::warn(index.incompleteness().as_slice());
        return Ok(());
    }
    let mut kept = Vec::new();
    for (name, claim) in &index.claims {
        let is_same = earlier
            .claims
            .get(name)
            .is_some_and(|it| it.uid == claim.uid);
        let is_whole = !earlier.missing.contains_key(&special_files_part(name));
        if !args.skips(name) && is_same && is_whole {
            kept.push(dir.claim_file(name)?);
        }
    }
    dir.remove_outdated(&kept)?;
    index.started_at = earlier.started_at.or(index.started_at);

    let backup = BackupWriter {
        cluster: &cluster,
        dir: &dir,
        args: &args,
        exclusions: &exclusions,
    };
    Box::pin(backup.write(&mut index, ended)).await?;

    let saved = format!("saved in {}", args.dir.display());
    let Some(incomplete) = index.incompleteness() else {
        return output::line(&format!("namespace {} {saved}", index.namespace));
    };
    output::line(&format!(
        "the rest of namespace {} is {saved}, and can be restored",
        index.namespace
    ))?;
    if args.allow_incomplete {
        output::warn(&[incomplete]);
        return Ok(());
    }
    Err(CliError::new(incomplete).hint(
        "remove the causes and repeat the command, or do without: --exclude KIND[/NAME], --skip-data CLAIM",
    ))
}

/// Returns the index of a backup of the namespace as it is now, without archives, and its ended work.
async fn read_namespace(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    exclusions: &Exclusions<'_>,
) -> CliResult<(BackupIndex, Vec<ExportedObject>)> {
    let started_at = Time(ambient::now());
    let mut contents = Box::pin(contents::read(cluster, kinds, exclusions)).await?;
    let export = &mut contents.export;
    // An excluded object may have been deleted since, which must not end the nightly backups.
    let objects = export.objects.iter().chain(&export.ended);
    if let Err(error) = exclusions.check(objects, &export.omitted) {
        output::warn(&[error.text()]);
    }
    exclusions.remove(&mut export.objects, &mut export.omitted);
    let ended = std::mem::take(&mut export.ended);

    let mut index = BackupIndex::new(&cluster.namespace, contents.export)?;
    index.started_at = Some(started_at);
    let words = exclusions.words();
    if !words.is_empty() {
        let warning = warning_line("excluded from the backup", words);
        index.warnings.push(warning);
    }
    let consumers = Box::pin(ClaimConsumers::find(cluster)).await?;
    for (name, claim) in &mut index.claims {
        claim.was_in_use = consumers.controlled.contains(name);
    }
    let mut images = contents.images;
    images.retain(|name| !exclusions.covers(&image_part(name)));
    images::select(cluster, images, &mut index).await?;
    Ok((index, ended))
}

fn print_plan(index: &BackupIndex, args: &Args) -> CliResult {
    output::line(&format!("Plan for namespace {}:", index.namespace))?;
    for same in index
        .objects
        .chunk_by(|one, next| one.resource() == next.resource())
    {
        output::line(&format!("  save    {} ({})", same[0].plural, same.len()))?;
    }
    for image in &index.images {
        output::line(&format!("  save    image {}", image.name))?;
    }
    for name in index.claims.keys() {
        let action = if args.skips(name) { "skip" } else { "export" };
        output::line(&format!("  {action:<8}the files of claim {name}"))?;
    }
    output::warn(&index.warnings);
    for name in args
        .skip_data
        .iter()
        .filter(|name| !index.claims.contains_key(&***name))
    {
        output::warn(&[format!("--skip-data: there is no bound claim {name}")]);
    }
    Ok(())
}

struct BackupWriter<'a> {
    cluster: &'a ClusterConnection,
    dir: &'a BackupDirectory,
    args: &'a Args,
    exclusions: &'a Exclusions<'a>,
}

impl BackupWriter<'_> {
    /// Saves all parts. At any time, the index on disk knows which of them it lacks.
    async fn write(&self, index: &mut BackupIndex, ended: Vec<ExportedObject>) -> CliResult {
        let Self { cluster, dir, .. } = *self;
        let uploads = uploads::select(index, self.exclusions);
        let has_results = !self.exclusions.covers(RESULTS);
        let parts = uploads.iter().map(|name| uploads::part(name));
        for part in parts.chain(has_results.then(|| RESULTS.to_owned())) {
            index.missing.insert(part, INTERRUPTED.to_owned());
        }
        dir.write_index(index).await?;
        dir.create_archive_dirs()?;

        images::save(cluster, dir, index).await?;
        for name in &uploads {
            Box::pin(uploads::save(cluster, dir, index, name)).await?;
        }
        dir.write_index(index).await?;
        let interrupted = shutdown_token(false)?;
        Box::pin(self.save_claims(index, &interrupted)).await?;
        if has_results {
            let saving = Box::pin(results::save(cluster, dir, index, ended, self.exclusions));
            match interrupted.run_until_cancelled(saving).await {
                Some(Ok(())) => _ = index.missing.remove(RESULTS),
                Some(Err(error)) => _ = index.missing.insert(RESULTS.to_owned(), error.text()),
                None => return Err(CliError::new("interrupted").hint(REPEAT)),
            }
        }

        index.has_ended = true;
        index.is_complete = index.missing.is_empty();
        dir.write_index(index).await
    }

    async fn save_claims(
        &self,
        index: &mut BackupIndex,
        interrupted: &CancellationToken,
    ) -> CliResult {
        let mut names = Vec::from_iter(index.claims.keys().cloned());
        names.retain(|name| !self.args.skips(name));
        for name in names {
            let file = self.dir.claim_file(&name)?;
            let transfer = ClaimTransfer::new(
                self.cluster.clone(),
                TargetName::new(&name)?,
                "export",
                interrupted.clone(),
            );
            if let Err(error) = Box::pin(save_claim(&transfer, &name, &file, self.args)).await {
                if interrupted.is_cancelled() {
                    return Err(error.hint(REPEAT));
                }
                index.missing.insert(claim_part(&name), error.text());
                continue;
            }

            let part = special_files_part(&name);
            if transfer.has_omissions() && !self.exclusions.covers(&part) {
                let cause = "an archive has no device nodes, and no attributes of the host";
                index.missing.insert(part, cause.to_owned());
                // A repeated command must not take this archive for a whole one.
                self.dir.write_index(index).await?;
            }
            index.claims.entry(name).or_default().archive = Some(ArchiveChecksum::of(&file)?);
        }
        Ok(())
    }
}

async fn save_claim(transfer: &ClaimTransfer, name: &str, file: &Path, args: &Args) -> CliResult {
    if file.exists() {
        output::note(&format!(
            "claim {name}: keeping the archive of the interrupted backup"
        ));
        return Ok(());
    }
    if storage::awaits_import(&transfer.claim().await?) {
        return Err(transfer.failure("it awaits an import, so it does not have its data yet"));
    }
    claim::export::save(transfer, &args.consistency, file).await
}
