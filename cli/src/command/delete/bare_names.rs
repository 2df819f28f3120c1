//! `stoa delete NAME...`: finds the kind of each name, and refuses to guess.

use futures::TryStreamExt;
use stoa_manifests::dependency::WorkKind;

use crate::cluster::{ClusterConnection, decode};
use crate::command::{why, work};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::selection::overlapped;

/// The names that are looked up at once. Each is requested in several kinds.
const SEARCHES_MAX: usize = 8;

/// Returns `KIND/NAME` for each word, or fails before anything is deleted.
pub(super) async fn qualify(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    words: &[String],
    ignore_not_found: bool,
) -> CliResult<Vec<String>> {
    let searches = words.iter().enumerate().map(async |(position, word)| {
        if word.contains('/') {
            return Ok(Some(word.clone()));
        }
        // In `delete taks align`, the first word is a mistyped kind.
        let may_be_kind = position == 0 && words.len() > 1;
        let may_be_missing = ignore_not_found && !may_be_kind;
        match Box::pin(qualify_name(cluster, kinds, word)).await {
            Err(error) if error.code() == CliExitCode::NotFound && may_be_missing => Ok(None),
            result => result.map(Some),
        }
    });
    let found: Vec<_> = overlapped(SEARCHES_MAX, searches).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

async fn qualify_name(cluster: &ClusterConnection, kinds: &Kinds, name: &str) -> CliResult<String> {
    if let (array, Some(_)) = work::split_indexes(name)? {
        let error = CliError::usage(format!(
            "{name} names indexes, which cannot be deleted alone"
        ));
        return Err(error.hint(index_hint(array, name)));
    }

    let found = why::find_by_name(cluster, kinds, &TargetName::new(name)?).await?;
    let names = found
        .iter()
        .map(|(kind, _)| format!("{}/{name}", kind.singular));
    let choices = format!("write {}", Vec::from_iter(names).join(" or "));
    let [(kind, _)] = found.as_slice() else {
        return Err(CliError::usage(format!("{name} is ambiguous")).hint(choices));
    };
    if !["Task", "TaskGroup", "Job"].contains(&kind.kind.as_str()) {
        let error = CliError::usage(format!(
            "{name} is no task, group or Job, so it needs its kind"
        ));
        return Err(error.hint(choices));
    }

    // Unlike the search above, this fails if the user may not read a kind that could have the name too.
    let (work, object) = work::find(cluster, name).await?;
    if work.kind == WorkKind::Task {
        work::refuse_pilot(&decode(&object)?, "delete")?;
    }
    Ok(work.to_string())
}

/// Says what to do instead of deleting indexes.
pub(super) fn index_hint(array: &str, indexes: &str) -> String {
    format!(
        "`stoa cancel {indexes}` stops them, and `stoa delete job/{array}` deletes the whole array"
    )
}
