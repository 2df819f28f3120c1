//! Applies a file that does not fit into one transaction, a batch at a time. Nothing is written after
//! an error, so no workload starts without the objects before it.
//!
//! Each write follows a linearizable read, so its replica has the earlier batches even if another
//! replica took them.

use super::rejection::TransactionFailure;
use super::{
    Applied, BATCH_MAX, OnApplied, Options, PreparedObject, dependencies, prepare, single,
    transaction,
};
use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::source::ManifestObject;

/// Applies the stages in order. Goes on after an error only with `continue_on_error`, or in a dry run.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    mut kinds: Kinds,
    stages: Vec<Vec<ManifestObject>>,
    options: Options,
    on_applied: &mut OnApplied<'_>,
) -> CliResult<Vec<Applied>> {
    let total: usize = stages.iter().map(Vec::len).sum();
    let mut applied = Vec::new();
    let mut failures = Vec::new();
    'stages: for stage in stages {
        if stage
            .iter()
            .any(|it| kinds.for_object(&it.object).is_none())
        {
            // An earlier stage may have defined it.
            kinds = Kinds::discover(cluster).await?;
        }
        if !options.dry_run {
            let ready = dependencies::wait_for(cluster, &stage, &applied);
            if let Err(failure) = Box::pin(ready).await {
                failures.push(failure);
                break;
            }
        }
        for batch in stage.chunks(BATCH_MAX) {
            for result in Box::pin(apply_batch(cluster, &kinds, batch, options)).await {
                match result {
                    Ok(one) => {
                        on_applied(&one)?;
                        applied.push(one);
                    }
                    Err(failure) => failures.push(failure),
                }
            }
            if options.stops_at_error() && !failures.is_empty() {
                break 'stages;
            }
        }
    }

    let Some(error) = combine_errors(&failures) else {
        return Ok(applied);
    };
    if total == 1 || !options.stops_at_error() {
        return Err(error);
    }
    let done = applied.len();
    let text = format!("{error}\nerror: stopped after {done} of {total} objects");
    Err(CliError::new(text)
        .with_code(error.code())
        .hint(super::FIX_OR_CONTINUE))
}

/// Applies a batch in one transaction if it fits, and otherwise one object at a time. Either way, new
/// tasks enter their queues in the order of the file.
async fn apply_batch(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    batch: &[ManifestObject],
    options: Options,
) -> Vec<CliResult<Applied>> {
    let prepared = batch.iter().map(|it| prepare(kinds, cluster, it.clone()));
    if batch.len() > 1
        && let Ok(objects) = prepared.collect::<CliResult<Vec<PreparedObject>>>()
    {
        match transaction::apply(cluster, &objects, options).await {
            Ok(applied) => return applied.into_iter().map(Ok).collect(),
            Err(TransactionFailure::Refused(error) | TransactionFailure::Failed(error))
                if !options.continue_on_error =>
            {
                return vec![Err(error)];
            }
            Err(_) => {}
        }
    }

    let mut results = Vec::new();
    for given in batch {
        let result = match prepare(kinds, cluster, given.clone()) {
            Ok(object) => single::apply(cluster, &object, options).await,
            Err(failure) => Err(failure),
        };
        let stops = result.is_err() && options.stops_at_error();
        results.push(result);
        if stops {
            break;
        }
    }
    results
}

fn combine_errors(failures: &[CliError]) -> Option<CliError> {
    let code = failures.first()?.code();
    let texts: Vec<_> = failures.iter().map(CliError::text).collect();
    Some(match texts.as_slice() {
        [one] => CliError::new(one).with_code(code),
        all => CliError::new(format!(
            "{} objects were not applied:\n{}",
            all.len(),
            all.join("\n")
        )),
    })
}
