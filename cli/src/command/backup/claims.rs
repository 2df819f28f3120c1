//! Fills restored and lost claims, each as soon as its workload's Pod has placed it. A StatefulSet may
//! create a Pod only when the one before it is ready, so there is no fixed order.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use stoa_manifests::storage::{self, AWAITS_IMPORT_ANNOTATION};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::directory::{BackupIndex, special_files_part};
use super::exclusions::Exclusions;
use crate::cluster::{CliRequest, ClusterConnection, items, path_segment};
use crate::command::claim::consumers::ClaimConsumers;
use crate::command::claim::import::ExistingFiles;
use crate::command::claim::placement::{self, ClaimPlacementFlags};
use crate::command::claim::{ClaimTransfer, import};
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::name::TargetName;
use crate::output;
use crate::runtime::shutdown_token;
use crate::wait::WaitTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long to wait for a change to a claim that usually takes a moment, but may never come.
const CLAIM_UPDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// A claim that lacks the data that it had.
pub(super) struct ClaimToFill {
    pub(super) name: TargetName,
    pub(super) archive: Option<PathBuf>,
    pub(super) was_in_use: bool,
    pub(super) is_new: bool,
}

struct WaitingImport {
    name: String,
    transfer: ClaimTransfer,
    archive: PathBuf,
}

/// Prints each claim's error, and goes on with the others.
pub(super) async fn fill(
    cluster: &ClusterConnection,
    claims: Vec<ClaimToFill>,
    timeout: WaitTimeout,
    exclusions: &Exclusions<'_>,
    failures: &mut PartialFailure,
) -> CliResult {
    let interrupted = shutdown_token(false)?;
    let consumers = Box::pin(ClaimConsumers::find(cluster)).await?;
    let mut active = Vec::new();
    let mut idle = Vec::new();
    let lacking = claims.iter().filter(|claim| claim.archive.is_none());
    let missing = Vec::from_iter(lacking.map(|claim| claim.name.to_string()));
    for claim in claims {
        let name = claim.name.to_string();
        let transfer =
            ClaimTransfer::new(cluster.clone(), claim.name, "import", interrupted.clone());
        if claim.is_new && !storage::awaits_import(&transfer.claim().await?) {
            output::line(&format!(
                "claim {name} has its retained volume again, so nothing is imported; `stoa claim import --overwrite` replaces its files"
            ))?;
            continue;
        }
        let Some(archive) = claim.archive else {
            failures.check::<()>(Err(without_archive(cluster, &name)));
            continue;
        };
        // An operator may not have created its workload yet.
        let is_active = consumers
            .of(&name)
            .map_or(claim.was_in_use, |it| it.is_active);
        // A StatefulSet may create no Pod for it, while that of a replica without files waits.
        let is_held_up = missing
            .iter()
            .any(|other| consumers.are_replicas(other, &name));
        let queue = if is_active && !is_held_up {
            &mut active
        } else {
            &mut idle
        };
        queue.push(WaitingImport {
            name,
            transfer,
            archive,
        });
    }
    let mut filled = Box::pin(fill_active(
        cluster,
        active,
        timeout,
        &interrupted,
        failures,
    ))
    .await?;

    // These come last, so that their rules see the Pods that run, also those of replicas without files.
    let starting = missing.into_iter().filter(|name| {
        let is_active = consumers.of(name).is_some_and(|it| it.is_active);
        is_active
            && idle
                .iter()
                .any(|one| consumers.are_replicas(name, &one.name))
    });
    let has_no_host = |claim: &PersistentVolumeClaim| storage::volume_name(claim).is_none();
    let _may_get_no_pod =
        wait_while(cluster, starting.collect(), has_no_host, &interrupted).await?;
    for one in idle {
        check_interruption(&interrupted)?;
        let outcome = Box::pin(fill_idle(&one, timeout)).await;
        if failures.check(outcome).is_some() {
            filled.push(one);
        }
    }
    for one in &filled {
        failures.check(check_whole(&one.transfer, &one.name, exclusions));
    }

    // An agent reports an import a moment after its end. Until then, a repeated restore would import again.
    let filled = BTreeSet::from_iter(filled.into_iter().map(|one| one.name));
    let unreported = wait_while(cluster, filled, storage::awaits_import, &interrupted).await?;
    for name in unreported {
        output::warn(&[format!(
            "claim {name} has its files, but its agent has not reported that yet"
        )]);
    }
    Ok(())
}

/// Fails if an import has left out special files that the user has not excluded.
pub(super) fn check_whole(
    transfer: &ClaimTransfer,
    name: &str,
    exclusions: &Exclusions<'_>,
) -> CliResult {
    if exclusions.covers(&special_files_part(name)) {
        return Ok(());
    }
    transfer.check_whole("--exclude special-files")
}

/// Waits until `condition` holds for none of these claims. Returns those that are left at the timeout.
async fn wait_while(
    cluster: &ClusterConnection,
    mut names: BTreeSet<String>,
    condition: fn(&PersistentVolumeClaim) -> bool,
    interrupted: &CancellationToken,
) -> CliResult<BTreeSet<String>> {
    let deadline = Instant::now() + CLAIM_UPDATE_TIMEOUT;
    while !names.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        check_interruption(interrupted)?;
        let mut waiting = list(cluster).await?;
        waiting.retain(|claim| names.contains(&claim.name_any()) && condition(claim));
        names = waiting.iter().map(ResourceExt::name_any).collect();
    }
    Ok(names)
}

/// Returns the claims that it has filled.
async fn fill_active(
    cluster: &ClusterConnection,
    mut waiting: Vec<WaitingImport>,
    timeout: WaitTimeout,
    interrupted: &CancellationToken,
    failures: &mut PartialFailure,
) -> CliResult<Vec<WaitingImport>> {
    let mut filled = Vec::new();
    let mut deadline = timeout.deadline();
    let mut next_log = Instant::now() + LOG_INTERVAL;
    while !waiting.is_empty() && Instant::now() < deadline {
        let mut placed = list(cluster).await?;
        placed.retain(|claim| storage::volume_name(claim).is_some());
        let placed = BTreeSet::from_iter(placed.iter().map(ResourceExt::name_any));
        for one in Vec::from_iter(waiting.extract_if(.., |it| placed.contains(&it.name))) {
            check_interruption(interrupted)?;
            let outcome = import::fill(&one.transfer, &one.archive, ExistingFiles::Refuse).await;
            match failures.check(outcome) {
                Some(false) => {
                    // Its agent was deleted. It is Pending now, and its Pod places it again.
                    waiting.push(one);
                    continue;
                }
                Some(true) => filled.push(one),
                None => {}
            }
            deadline = timeout.deadline();
            next_log = Instant::now() + LOG_INTERVAL;
        }
        if Instant::now() >= next_log
            && let Some(first) = waiting.first()
        {
            output::note(&format!(
                "waiting for a Pod to place claim {}; claims left: {}",
                first.name,
                waiting.len()
            ));
            next_log = Instant::now() + LOG_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
        check_interruption(interrupted)?;
    }
    for one in waiting {
        failures.check::<()>(Err(placement::unplaced(&one.transfer)));
    }
    Ok(filled)
}

async fn fill_idle(one: &WaitingImport, timeout: WaitTimeout) -> CliResult {
    if import::fill(&one.transfer, &one.archive, ExistingFiles::Refuse).await? {
        return Ok(());
    }
    placement::bind(&one.transfer, &ClaimPlacementFlags::of_idle_claim(timeout)).await?;
    if import::fill(&one.transfer, &one.archive, ExistingFiles::Refuse).await? {
        Ok(())
    } else {
        Err(placement::unplaced(&one.transfer))
    }
}

/// Reports the claims that lack their data, and are newer than the backup.
pub(super) async fn check_newer(
    cluster: &ClusterConnection,
    index: &BackupIndex,
    failures: &mut PartialFailure,
) -> CliResult {
    for claim in list(cluster).await? {
        let name = claim.name_any();
        let is_lost = claim
            .status
            .as_ref()
            .is_some_and(|it| it.phase.as_deref() == Some("Lost"));
        if (is_lost || storage::awaits_import(&claim)) && !index.claims.contains_key(&name) {
            failures.check::<()>(Err(without_archive(cluster, &name)));
        }
    }
    Ok(())
}

async fn list(cluster: &ClusterConnection) -> CliResult<Vec<PersistentVolumeClaim>> {
    let path = format!(
        "/api/v1/namespaces/{}/persistentvolumeclaims",
        path_segment(&cluster.namespace)
    );
    cluster.fetch(CliRequest::get(path)).await.map(items)
}

fn check_interruption(interrupted: &CancellationToken) -> CliResult {
    if interrupted.is_cancelled() {
        return Err(CliError::new("interrupted").hint("repeat the command to complete the restore"));
    }
    Ok(())
}

fn without_archive(cluster: &ClusterConnection, name: &str) -> CliError {
    let namespace = cluster.namespace_flag(&cluster.namespace);
    CliError::new(format!(
        "the backup does not have the files of claim {name}, so its Pods wait"
    ))
    .hint(format!(
        "restore an older backup with --data-only, or run `stoa claim import {name} FILE{namespace}`\n\
         to start on an empty volume, run `stoa annotate pvc/{name} {AWAITS_IMPORT_ANNOTATION}-{namespace}`"
    ))
}

/// Returns the error for a claim that was deleted and created again, as a StatefulSet does.
pub(super) fn replaced(name: &str) -> CliError {
    let problem = format!(
        "claim {name} was created after the backup, so it may be empty; it was not changed"
    );
    CliError::new(problem).hint(format!(
        "to replace its files, pass --overwrite; to keep them, pass --exclude pvc/{name}"
    ))
}
