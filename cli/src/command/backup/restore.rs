//! `stoa backup restore`. It plans from what the cluster has, so it can be repeated.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;
use stoa_apiserver::backup::export::{ExportedObject, RESULTS};
use stoa_apiserver::backup::{self, SnapshotKeySource};

use super::access::AccessTarget;
use super::directory::{BackupDirectory, BackupIndex, claim_part, image_part};
use super::exclusions::{ExcludeFlags, Exclusions};
use super::objects::RestoredObject;
use super::plan::{NamespaceRestorePlan, RestoreInputs, data_of};
use super::rehearsal::{self, RehearsalFlags};
use super::tenant::{self, RehearsalPool};
use super::{
    CLAIMS, access, claims, contents, describe_missing, images, uploads, warning_line, workloads,
};
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::wait::WaitTimeout;
use crate::{output, prompt};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory of `backup create`. With -n, also a snapshot, which has no files of claims
    #[arg(value_name = "BACKUP")]
    source: PathBuf,
    /// The key that the backup was created with
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Take the namespace back to the backup: replace objects and the files of claims, and restart
    /// the workloads. Newer objects are kept
    #[arg(long)]
    overwrite: bool,
    /// With --overwrite: do not prompt for confirmation
    #[arg(long, requires = "overwrite")]
    yes: bool,
    /// Rehearse: restore into this other namespace, isolated and without host names and ports
    #[arg(long, value_name = "NAMESPACE", value_parser = parse_namespace)]
    into: Option<String>,
    #[command(flatten)]
    rehearsal: RehearsalFlags,
    /// Write no object; only fill the existing claims that lack their data, or all with --overwrite
    #[arg(long)]
    data_only: bool,
    /// Also bring back access that may have been withdrawn since: RoleBindings, Roles and Mesos logins
    #[arg(long)]
    restore_access: bool,
    #[command(flatten)]
    exclude: ExcludeFlags,
    /// How long to wait for Pods to stop, and for the next claim to get an agent; 0 means no limit
    #[arg(long, default_value = "5m", value_name = "DURATION")]
    timeout: WaitTimeout,
    /// Only verify all archives, and print the plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

fn parse_namespace(name: &str) -> Result<String, String> {
    match stoa_manifests::names::dns_label(name) {
        Some(problem) => Err(problem.to_string()),
        None => Ok(name.to_owned()),
    }
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let mut connect = args.connect.clone().or(outer);
    let dir = BackupDirectory::new(&args.source, &args.key_file)?;
    let mut index = read(&args, &dir, connect.namespace.as_deref())?;
    connect.namespace = Some(args.into.clone().unwrap_or_else(|| index.namespace.clone()));
    let cluster = connect.cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let saved_labels = BTreeSet::from_iter(index.objects.iter().map(ExportedObject::label));
    let exclusions = args.exclude.resolve(&kinds);
    exclude(&mut index, &exclusions)?;

    let present = tenant::present_namespace(&cluster).await?;
    let original = index.namespace.clone();
    let mut pool = None;
    let mut warnings = Vec::new();
    if args.into.is_some() {
        let flags = args.rehearsal;
        let prepared = rehearsal::prepare(&cluster, &kinds, &mut index, present.as_ref(), flags);
        (pool, warnings) = Box::pin(prepared).await?;
    } else {
        tenant::check(&cluster, &index, present.as_ref()).await?;
    }
    index
        .objects
        .retain(|saved| !args.data_only || saved.resource() == CLAIMS);
    if args.overwrite && !args.data_only && present.is_some() {
        warnings.extend(Box::pin(newer_objects(&cluster, &kinds, &saved_labels)).await?);
    }

    let inputs = RestoreInputs {
        cluster: &cluster,
        kinds: &kinds,
        dir: &dir,
        index: &index,
        exclusions: &exclusions,
        is_data_only: args.data_only,
        overwrites: args.overwrite,
        is_rehearsal: args.into.is_some(),
    };
    let mut plan = Box::pin(NamespaceRestorePlan::new(inputs)).await?;
    if !args.restore_access {
        let target = access_target(&index, &original, present.as_ref());
        plan.withheld = Box::pin(access::withhold(&cluster, &mut plan.objects, target)).await?;
    }
    plan.verify_archives(inputs, args.dry_run)?;
    print_plan(&plan, &index, pool.as_ref())?;
    output::warn(&[plan.warnings(inputs), warnings].concat());
    if args.dry_run {
        return Ok(());
    }
    if plan.loses_anything() && !args.yes {
        confirm()?;
    }

    let has_changed = Box::pin(execute(
        inputs,
        plan,
        pool,
        args.timeout.zero_as_unlimited(),
    ))
    .await?;
    print_result(&args, &index, has_changed)
}

fn print_result(args: &Args, index: &BackupIndex, has_changed: bool) -> CliResult {
    let result = if has_changed { "restored" } else { "unchanged" };
    output::line(&format!("namespace {} {result}", index.namespace))?;
    if !index.results.is_empty() {
        let results = args.source.join(RESULTS);
        output::note(&format!(
            "{} has the logs and files of ended runs, which no restore brings back",
            results.display()
        ));
    }
    if let Some(name) = &args.into {
        output::note(&format!(
            "`stoa delete namespace {name}` ends the rehearsal"
        ));
    } else if !has_changed && !args.overwrite {
        output::note(
            "nothing was missing. To take objects and files back to the backup, add --overwrite, which first shows what is lost",
        );
    }
    Ok(())
}

/// Returns false if nothing had to be written.
async fn execute(
    inputs: RestoreInputs<'_>,
    mut plan: NamespaceRestorePlan<'_>,
    pool: Option<RehearsalPool>,
    timeout: WaitTimeout,
) -> CliResult<bool> {
    let RestoreInputs {
        cluster,
        index,
        exclusions,
        ..
    } = inputs;
    let omitted = plan.omissions(inputs);
    let withheld = plan.describe_withheld();
    let mut failures = PartialFailure::default();
    let mut has_changed = plan.changes_anything();
    images::load(cluster, inputs.dir, index, &plan.images.load).await?;
    if !plan.overwrite.claims.is_empty() {
        Box::pin(
            plan.overwrite
                .run(cluster, timeout, exclusions, &mut failures),
        )
        .await?;
        let deleted = BTreeSet::from_iter(plan.overwrite.deleted.iter().map(|user| &user.label));
        for object in plan
            .objects
            .iter_mut()
            .filter(|object| deleted.contains(&object.saved.label()))
        {
            object.present = None;
        }
    }

    let (namespace, contents) = plan.objects.split_at(
        plan.objects
            .partition_point(|object| object.saved.resource() == ("", "namespaces")),
    );
    create_objects(namespace, index, &mut failures).await?;
    if let Some(pool) = pool {
        pool.create(cluster).await?;
    }
    for (name, saved) in &plan.uploads {
        failures.check(Box::pin(uploads::send(cluster, inputs.dir, name, saved)).await);
    }
    create_objects(contents, index, &mut failures).await?;
    let has_all_objects = failures.result().is_ok();
    has_changed |= Box::pin(workloads::start_stopped(cluster)).await?;

    let new = plan.objects.iter().filter(|object| object.is_new());
    let orphans = finish_objects(new, false, &mut failures).await?;
    Box::pin(claims::fill(
        cluster,
        plan.claims,
        timeout,
        exclusions,
        &mut failures,
    ))
    .await?;
    // By now, controllers have created the owners that a backup leaves out.
    finish_objects(orphans, has_all_objects, &mut failures).await?;
    claims::check_newer(cluster, index, &mut failures).await?;
    let kept = plan
        .objects
        .iter()
        .filter(|it| it.saved.resource() == CLAIMS && plan.kept_claims.contains(&it.name));
    for claim in kept.filter(|claim| claim.is_replaced() && !inputs.overwrites) {
        failures.check::<()>(Err(claims::replaced(&claim.name)));
    }
    if !omitted.is_empty() {
        let problem = format!("not restored: {}", describe_missing(&omitted));
        let hint = "to do without them, pass --exclude KIND[/NAME]";
        failures.check::<()>(Err(CliError::new(problem).hint(hint)));
    }
    if let Some(problem) = withheld.filter(|_| !inputs.is_rehearsal) {
        let labels = Vec::from_iter(plan.withheld.into_keys()).join(",");
        let hint = format!(
            "if all of it is still wanted, add --restore-access; or pass --exclude {labels}"
        );
        failures.check::<()>(Err(CliError::new(problem).hint(hint)));
    }
    failures.result().map_err(|_printed| {
        CliError::new("the restore is incomplete")
            .hint("remove the causes above, and repeat the command")
    })?;
    Ok(has_changed)
}

fn access_target<'a>(
    index: &BackupIndex,
    original: &'a str,
    present: Option<&Value>,
) -> AccessTarget<'a> {
    if index.namespace != original {
        return AccessTarget::Rehearsal { original };
    }
    // `--exclude` may have removed the Namespace.
    let is_same = present.is_some_and(|present| {
        let uid = ObjectIdentity::of(present).uid;
        tenant::saved_namespace(index).is_none_or(|saved| ObjectIdentity::of(saved).uid == uid)
    });
    if is_same {
        AccessTarget::SameNamespace
    } else {
        AccessTarget::NewNamespace
    }
}

fn confirm() -> CliResult {
    if !prompt::is_possible() {
        return Err(CliError::new("nothing was changed")
            .hint("cannot prompt without a terminal: add --yes to confirm"));
    }
    prompt::confirm()
}

/// Returns a warning about the objects of the namespace that the backup does not have.
async fn newer_objects(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    saved: &BTreeSet<String>,
) -> CliResult<Option<String>> {
    let present = Box::pin(contents::read(cluster, kinds, &Exclusions::default()))
        .await?
        .export;
    let mut newer = Vec::from_iter(present.objects.iter().map(ExportedObject::label));
    newer.retain(|label| !saved.contains(label));
    Ok(
        (!newer.is_empty())
            .then(|| warning_line("kept, because they are not in the backup", newer)),
    )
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
    let index = dir.read_parts()?;
    match namespace {
        Some(name) if name != index.namespace => Err(CliError::usage(format!(
            "{source} is a backup of namespace {}",
            index.namespace
        ))
        .hint(format!(
            "to rehearse it under another name, pass --into {name} in place of -n"
        ))),
        Some(_) | None => Ok(index),
    }
}

fn exclude(index: &mut BackupIndex, exclusions: &Exclusions<'_>) -> CliResult {
    exclusions.check(&index.objects, &index.missing)?;
    for claim in &index.objects {
        if claim.resource() == CLAIMS && exclusions.covers_object(claim) {
            let name = ObjectIdentity::of(&claim.object).name;
            index.missing.remove(&claim_part(name));
            output::warn(&[format!(
                "{} is excluded; if it is missing, a StatefulSet creates it empty",
                claim.label()
            )]);
        }
    }

    exclusions.remove(&mut index.objects, &mut index.missing);
    let is_kept = |part: String| !exclusions.covers(&part);
    index
        .images
        .retain(|image| is_kept(image_part(&image.name)));
    index.uploads.retain(|name, _| is_kept(uploads::part(name)));
    Ok(())
}

fn print_plan(
    plan: &NamespaceRestorePlan<'_>,
    index: &BackupIndex,
    pool: Option<&RehearsalPool>,
) -> CliResult {
    let time = index
        .started_at
        .as_ref()
        .map(|at| format!(", as of {:.0}", at.0));
    output::line(&format!(
        "Plan for namespace {}{}:",
        index.namespace,
        time.unwrap_or_default()
    ))?;
    let pool = pool.map(|pool| ("create", format!("resourcepools/{}", pool.name)));
    for (action, what) in pool.into_iter().chain(plan.steps()) {
        output::line(&format!("  {action:<8}{what}"))?;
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
