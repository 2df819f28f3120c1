//! `stoa backup restore`. It plans from what the cluster has, so it can be repeated.

use std::path::PathBuf;

use apiserver::backup::export::ExportedObject;
use apiserver::backup::{self, SnapshotKeySource};

use manifests::wire::ArchivedImage;

use super::claims::{self, ClaimToFill};
use super::directory::{BackupDirectory, BackupIndex, SavedClaim};
use super::objects::RestoredObject;
use super::{CLAIMS, images, warning_line};
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output;
use crate::wait::WaitTimeout;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory of `backup create`. With -n, also a snapshot, which has no files of claims
    #[arg(value_name = "BACKUP")]
    source: PathBuf,
    /// The key that the backup was created with
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Create no object; only fill the existing claims that lack their data
    #[arg(long)]
    data_only: bool,
    /// Leave out objects, e.g. cronjobs,ingress/web
    #[arg(long, value_delimiter = ',', value_name = "KIND[/NAME]")]
    exclude: Vec<String>,
    /// How long to wait for the next claim to get an agent; 0 means no limit
    #[arg(long, default_value = "5m", value_name = "DURATION")]
    timeout: WaitTimeout,
    /// Only verify all archives, and print the plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Default)]
struct NamespaceRestorePlan<'a> {
    images: Vec<&'a ArchivedImage>,
    objects: Vec<RestoredObject<'a>>,
    claims: Vec<ClaimToFill>,
    kept_claims: Vec<TargetName>,
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let mut connect = args.connect.clone().or(outer);
    let dir = BackupDirectory::new(&args.source, &args.key_file)?;
    let mut index = read(&args, &dir, connect.namespace.as_deref())?;
    connect.namespace = Some(index.namespace.clone());
    let cluster = connect.cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    exclude(&mut index.objects, &args.exclude, &kinds)?;
    index
        .objects
        .retain(|saved| !args.data_only || saved.resource() == CLAIMS);
    let plan = Box::pin(plan(&cluster, &kinds, &dir, &index, args.data_only)).await?;
    verify_archives(&plan, &dir, &index, args.dry_run)?;
    print_plan(&plan, &index)?;
    if args.dry_run {
        return Ok(());
    }
    images::load(&cluster, &dir, &index, &plan.images).await?;
    let mut failures = PartialFailure::default();
    create_objects(&plan.objects, &index, &mut failures).await?;
    let has_all_objects = failures.result().is_ok();
    let new = plan.objects.iter().filter(|object| object.is_new());
    let orphans = finish_objects(new, false, &mut failures).await?;
    let is_needless = plan.claims.is_empty()
        && plan.images.is_empty()
        && !plan.objects.iter().any(RestoredObject::is_new);
    let timeout = args.timeout.zero_as_unlimited();
    Box::pin(claims::fill(&cluster, plan.claims, timeout, &mut failures)).await?;
    // By now, controllers have created the owners that a backup leaves out.
    finish_objects(orphans, has_all_objects, &mut failures).await?;
    claims::check_newer(&cluster, &index, &mut failures).await?;
    let kept = plan
        .objects
        .iter()
        .filter(|it| it.saved.resource() == CLAIMS && plan.kept_claims.contains(&it.name));
    for claim in kept.filter(|claim| claim.is_replaced()) {
        failures.check::<()>(Err(claims::replaced(&cluster, &claim.name)));
    }
    failures.result().map_err(|_printed| {
        CliError::new("the restore is incomplete")
            .hint("remove the causes above, and repeat the command")
    })?;
    let result = if is_needless { "unchanged" } else { "restored" };
    output::line(&format!("namespace {} {result}", index.namespace))
}

fn read(args: &Args, dir: &BackupDirectory, namespace: Option<&str>) -> CliResult<BackupIndex> {
    let source = args.source.display();
    if args.source.is_file() {
        let namespace = namespace.ok_or_else(|| {
            CliError::usage(format!("{source} is a file"))
                .hint("name a backup's directory, or a snapshot with -n NAME")
        })?;
        let keys = SnapshotKeySource::KeyFile(args.key_file.clone());
        let export = backup::export(&args.source, namespace, &[], Some(&keys));
        let unusable = |error| {
            CliError::new(format!("cannot restore from the snapshot {source}")).with_cause(error)
        };
        return BackupIndex::new(namespace, export.map_err(unusable)?);
    }
    match dir.read_index()? {
        None => Err(CliError::new(format!("there is no backup in {source}"))
            .hint("name the directory that has the file `index`")),
        Some(index) if !index.is_complete => Err(CliError::new(format!(
            "the backup in {source} is incomplete"
        ))
        .hint("repeat `stoa backup create` to complete it, or use an older backup")),
        Some(index) if namespace.is_some_and(|name| name != index.namespace) => {
            Err(CliError::usage(format!(
                "{source} is a backup of namespace {}",
                index.namespace
            ))
            .hint("a restore keeps that name, because objects and data can refer to it"))
        }
        Some(index) => Ok(index),
    }
}

fn exclude(objects: &mut Vec<ExportedObject>, words: &[String], kinds: &Kinds) -> CliResult {
    let names = |word: &str, saved: &ExportedObject| {
        let own = ObjectIdentity::of(&saved.object).name;
        let (kind, name) = word.split_once('/').unwrap_or((word, own));
        // The cluster may lack the kind.
        name == own
            && (kind == saved.plural
                || kinds
                    .resolve(kind)
                    .is_ok_and(|it| it.id() == saved.resource()))
    };
    if let Some(unknown) = words
        .iter()
        .find(|word| !objects.iter().any(|saved| names(word, saved)))
    {
        return Err(
            CliError::usage(format!("--exclude: the backup has no {unknown:?}"))
                .hint("--dry-run prints the names"),
        );
    }
    let excluded = objects.extract_if(.., |saved| words.iter().any(|word| names(word, saved)));
    for claim in excluded.filter(|saved| saved.resource() == CLAIMS) {
        output::warn(&[format!(
            "{} is excluded; if it is missing, a StatefulSet creates it empty",
            claim.label()
        )]);
    }
    Ok(())
}

/// Fails before anything is written if an object cannot be restored.
async fn plan<'a>(
    cluster: &'a ClusterConnection,
    kinds: &'a Kinds,
    dir: &BackupDirectory,
    index: &'a BackupIndex,
    data_only: bool,
) -> CliResult<NamespaceRestorePlan<'a>> {
    let mut plan = NamespaceRestorePlan::default();
    for saved in &index.objects {
        let inspected = RestoredObject::inspect(cluster, kinds, saved).await;
        let object = inspected.map_err(|error| error.at(&saved.label()))?;
        if data_only && object.present.is_none() {
            output::warn(&[format!(
                "{} does not exist, and --data-only creates nothing",
                saved.label()
            )]);
            continue;
        }
        match data_of(&object, index) {
            Some(_) if object.has_data().await? => plan.kept_claims.push(object.name.clone()),
            Some(data) => {
                let file = dir.claim_file(&object.name)?;
                plan.claims.push(ClaimToFill {
                    name: object.name.clone(),
                    archive: data.archive.and(Some(file)),
                    was_in_use: data.was_in_use,
                    is_new: object.present.is_none(),
                });
            }
            None => {}
        }
        plan.objects.push(object);
    }
    plan.images = images::missing(cluster, &index.images).await?;
    Ok(plan)
}

/// Verifies `all` archives, or only those that the plan needs.
fn verify_archives(
    plan: &NamespaceRestorePlan<'_>,
    dir: &BackupDirectory,
    index: &BackupIndex,
    all: bool,
) -> CliResult {
    for (id, checksum) in &index.image_archives {
        if all || plan.images.iter().any(|image| image.archive == *id) {
            checksum.verify(&dir.image_file(id)?)?;
        }
    }
    for (name, saved) in &index.claims {
        let is_needed = all || plan.claims.iter().any(|claim| *claim.name == **name);
        if is_needed && let Some(checksum) = saved.archive {
            checksum.verify(&dir.claim_file(name)?)?;
        }
    }
    Ok(())
}

fn data_of<'a>(object: &RestoredObject<'_>, index: &'a BackupIndex) -> Option<&'a SavedClaim> {
    if object.saved.resource() != CLAIMS {
        return None;
    }
    index.claims.get(&*object.name)
}

fn print_plan(plan: &NamespaceRestorePlan<'_>, index: &BackupIndex) -> CliResult {
    let time = index
        .started_at
        .as_ref()
        .map(|at| format!(", as of {:.0}", at.0));
    output::line(&format!(
        "Plan for namespace {}{}:",
        index.namespace,
        time.unwrap_or_default()
    ))?;
    for image in &plan.images {
        output::line(&format!("  load    image {}", image.name))?;
    }
    for object in &plan.objects {
        let action = if object.present.is_some() {
            "keep"
        } else {
            "create"
        };
        output::line(&format!("  {action:<8}{}", object.saved.label()))?;
    }
    for name in &plan.kept_claims {
        output::line(&format!("  keep    the files of claim {name}"))?;
    }
    for claim in &plan.claims {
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
        output::line(&format!(
            "  {action:<8}the files of claim {}{exception}",
            claim.name
        ))?;
    }
    if plan.objects.iter().any(RestoredObject::is_new) {
        output::warn(&index.warnings);
    }
    let changed = plan.objects.iter().filter(|object| object.differs());
    let changed = Vec::from_iter(changed.map(|object| object.saved.label()));
    if !changed.is_empty() {
        output::warn(&[warning_line(
            "kept, although they differ from the backup",
            changed,
        )]);
    }
    Ok(())
}

async fn create_objects(
    objects: &[RestoredObject<'_>],
    index: &BackupIndex,
    failures: &mut PartialFailure,
) -> CliResult {
    for object in objects {
        let label = object.saved.label();
        let created = object.ensure(data_of(object, index)).await;
        let created = failures.check(created.map_err(|error| error.at(&label)));
        // A workload would start on a new claim, with a new password or without its policy.
        if created.is_none() && object.saved.precedes_workloads() {
            return Err(
                CliError::new("the restore has stopped before the workloads").hint(format!(
                    "remove the cause and repeat the command, or pass --exclude {label}"
                )),
            );
        }
    }
    Ok(())
}

/// Restores owners and field managers. Returns the objects that must wait for an owner.
async fn finish_objects<'a>(
    objects: impl IntoIterator<Item = &'a RestoredObject<'a>>,
    drop_missing_owners: bool,
    failures: &mut PartialFailure,
) -> CliResult<Vec<&'a RestoredObject<'a>>> {
    let mut orphans = Vec::new();
    for object in objects {
        let label = object.saved.label();
        let (owners, missing) = object.find_owners().await?;
        if !missing.is_empty() && !drop_missing_owners {
            orphans.push(object);
            continue;
        }
        for owner in missing {
            output::warn(&[format!("{label} has lost its owner: there is no {owner}")]);
        }
        failures.check(
            object
                .finish(&owners)
                .await
                .map_err(|error| error.at(&label)),
        );
    }
    Ok(orphans)
}
