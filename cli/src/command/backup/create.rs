//! `stoa backup create`. A repeated command keeps the archives that an interrupted one has completed.

use std::collections::BTreeSet;
use std::path::PathBuf;

use apiserver::backup::export::{self, NamespaceExport};
use client::ApiRequestError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::storage;
use serde_json::Value;

use super::directory::{ArchiveChecksum, BackupDirectory, BackupIndex};
use super::{CLAIMS, images};
use crate::cluster::{CliRequest, ClusterConnection, path_segment, with_query};
use crate::command::claim::consumers::ClaimConsumers;
use crate::command::claim::export::ExportConsistencyFlags;
use crate::command::claim::{self, ClaimTransfer};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::runtime::shutdown_token;
use crate::{ambient, output};

const PAGE_ITEMS: &str = "500";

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
    consistency: ExportConsistencyFlags,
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
    let mut index = Box::pin(read_namespace(&cluster)).await?;
    let _lock = (!args.dry_run).then(|| dir.lock()).transpose()?;
    let earlier = dir.unfinished(&index.namespace)?.unwrap_or_default();
    print_plan(&index, &args)?;
    if args.dry_run {
        return Ok(());
    }
    let mut kept = Vec::new();
    for (name, claim) in &index.claims {
        if !args.skips(name)
            && earlier
                .claims
                .get(name)
                .is_some_and(|it| it.uid == claim.uid)
        {
            kept.push(dir.claim_file(name)?);
        }
    }
    dir.remove_outdated(&kept)?;
    index.started_at = earlier.started_at.or(index.started_at);
    dir.write_index(&index).await?;
    dir.create_archive_dirs()?;
    images::save(&cluster, &dir, &mut index).await?;
    Box::pin(save_claims(&cluster, &dir, &mut index, &args)).await?;
    index.is_complete = true;
    dir.write_index(&index).await?;
    output::line(&format!(
        "namespace {} saved in {}",
        index.namespace,
        args.dir.display()
    ))
}

async fn read_namespace(cluster: &ClusterConnection) -> CliResult<BackupIndex> {
    let started_at = Time(ambient::now());
    let name = &cluster.namespace;
    let path = format!("/api/v1/namespaces/{}", path_segment(name));
    let mut export = NamespaceExport::default();
    let namespace = cluster.fetch(CliRequest::get(path)).await?;
    if ::objects::metadata::is_deleting(&namespace) {
        return Err(CliError::new(format!("namespace {name} is being deleted")));
    }
    export.add(("", "namespaces"), name, namespace);
    let kinds = Kinds::discover(cluster).await?;
    let mut image_names = BTreeSet::new();
    let mut seen = BTreeSet::new();
    // The first version of a resource is the preferred one.
    for kind in kinds
        .0
        .iter()
        .filter(|kind| is_saved(kind) && seen.insert((*kind).id()))
    {
        let add = |object: Value| {
            // Also those of Pods that are left out, since an operator may choose its images.
            images::collect_names(&object["spec"], &mut image_names);
            let name = ObjectIdentity::of(&object).name.to_owned();
            export.add(kind.id(), &name, object);
        };
        match for_each_object(cluster, kind, add).await {
            // Few users may read every kind, but no backup is of use without these two.
            Err(error)
                if error.code() == Some(403) && ![CLAIMS, ("", "secrets")].contains(&kind.id()) =>
            {
                let warning = "left out because the backup's user may not list them";
                export
                    .warnings
                    .entry(warning)
                    .or_default()
                    .push(kind.label());
            }
            listed => listed.map_err(|error| cluster.to_cli_error(error).at(&kind.plural))?,
        }
    }
    let mut index = BackupIndex::new(name, export)?;
    index.started_at = Some(started_at);
    let consumers = Box::pin(ClaimConsumers::find(cluster)).await?;
    for (name, claim) in &mut index.claims {
        claim.was_in_use = consumers.controlled.contains(name);
    }
    images::select(cluster, &image_names, &mut index).await?;
    Ok(index)
}

fn is_saved(kind: &DiscoveredKind) -> bool {
    let has = |verb: &str| kind.verbs.iter().any(|own| own == verb);
    kind.namespaced && has("list") && has("create") && !export::is_derived(kind.id(), &Value::Null)
}

async fn for_each_object(
    cluster: &ClusterConnection,
    kind: &DiscoveredKind,
    mut add: impl FnMut(Value),
) -> Result<(), ApiRequestError> {
    let first = with_query(
        &kind.collection_path(Some(&cluster.namespace)),
        &[("limit", PAGE_ITEMS)],
    );
    let mut path = first.clone();
    loop {
        let page = cluster.send(CliRequest::get(path)).await?.value;
        for item in page["items"].as_array().into_iter().flatten() {
            let mut object = item.clone();
            // The items of a list may lack their type.
            object["apiVersion"] = kind.api_version().into();
            object["kind"] = kind.kind.clone().into();
            add(object);
        }
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(()),
            Some(token) => path = with_query(&first, &[("continue", token)]),
        }
    }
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

/// One claim that fails does not keep the others from being saved.
async fn save_claims(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    index: &mut BackupIndex,
    args: &Args,
) -> CliResult {
    let interrupted = shutdown_token(false)?;
    let mut failed = Vec::new();
    for (name, saved) in index
        .claims
        .iter_mut()
        .filter(|(name, _)| !args.skips(name))
    {
        let file = dir.claim_file(name)?;
        let transfer = ClaimTransfer::new(
            cluster.clone(),
            TargetName::new(name)?,
            "export",
            interrupted.clone(),
        );
        let exported = if file.exists() {
            output::note(&format!(
                "claim {name}: keeping the archive of the interrupted backup"
            ));
            Ok(())
        } else if storage::awaits_import(&transfer.claim().await?) {
            Err(transfer.failure("it awaits an import, so it does not have its data yet"))
        } else {
            claim::export::save(&transfer, &args.consistency, &file).await
        };
        match exported {
            Ok(()) => saved.archive = Some(ArchiveChecksum::of(&file)?),
            Err(error) if interrupted.is_cancelled() => {
                return Err(error.hint("repeat the command to complete the backup"));
            }
            Err(error) => {
                error.report();
                failed.push(name.as_str());
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    let hint = format!(
        "repeat the command to complete it; to do without those files, add --skip-data {}",
        failed.join(",")
    );
    Err(CliError::new("the backup is incomplete").hint(hint))
}
