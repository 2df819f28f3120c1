//! Keeps one user from taking the whole of a quota's count of Tasks (docs/decisions/102-backlogs.md).

use std::cmp::Reverse;

use serde_json::Value;
use stoa_manifests::resources::Milli;
use stoa_manifests::task_quota::{COUNT_ENTRY, user_share};
use stoa_objects::{metadata, partial};

use super::displacement::{NewWork, NewWorkClass};
use super::measure::ONE;
use super::work_index::{UserTasks, WorkIndex};
use super::{QuotaFields, QuotaMeasure, amount_in};
use crate::admission::limits::Amounts;
use crate::staged_txn::StagedTxn;

/// The number of users that a refusal names.
const NAMED_MAX: usize = 3;

/// Charges a Task that is created or runs again to its user. A creation also writes each of these quotas,
/// so concurrent ones cannot both take the last place.
///
/// # Errors
/// Returns the text that follows `is forbidden: ` in the response.
pub(super) fn charge<'a>(
    staged: &StagedTxn,
    quotas: impl Iterator<Item = &'a Value>,
    work: &NewWork<'_>,
) -> Result<(), String> {
    let staged_count = work.plan.with(work.namespace, |planned| {
        let count = planned.tasks_by_user.entry(work.user.to_owned());
        let count = count.or_default();
        std::mem::replace(count, *count + 1)
    });

    for quota in quotas.filter(|quota| quota["spec"]["hard"].get(COUNT_ENTRY).is_some()) {
        let QuotaFields { spec, status } = partial::read(quota);
        let limit = task_count(&spec.hard);
        let share = user_share(limit);
        // Only a namespace that is nearly full pays for an index.
        if share == limit || task_count(&status.used) < share {
            continue;
        }
        let stored = stored_tasks(staged, work);
        // As in the whole count, ended work that stays refuses only further manifests.
        let kept = if work.class == NewWorkClass::Applied {
            stored.kept
        } else {
            0
        };
        let live = stored.live + staged_count;
        if live + kept >= share {
            return Err(format!(
                "exceeded quota: {name}, user {user:?} has {live} Tasks that wait or run and {kept} \
                 that are kept after their end, and one user may have {share} of {COUNT_ENTRY}={limit}; \
                 delete some, or submit an array, which needs no Task for each index",
                name = metadata::text(quota, "name"),
                user = work.user,
            ));
        }
    }
    Ok(())
}

/// Says whose Tasks fill a count with this limit, to be appended to a refusal.
pub(super) fn describe_users(index: &WorkIndex, limit: Milli) -> String {
    let limit = whole(limit);
    if user_share(limit) == limit || index.users().is_empty() {
        return String::new();
    }
    let counts = index.users().iter();
    let mut counts = Vec::from_iter(counts.map(|(user, tasks)| (user, tasks.live + tasks.kept)));
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let largest = counts.iter().take(NAMED_MAX);
    let largest = Vec::from_iter(largest.map(|(user, count)| format!("{user:?} ({count})")));
    format!("; the users with the most Tasks are {}", largest.join(", "))
}

fn stored_tasks(staged: &StagedTxn, work: &NewWork<'_>) -> UserTasks {
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    let view = staged.view();
    work.plan.cache.with(view, work.namespace, |cached| {
        cached.work.refresh(view, work.namespace);
        let tasks = cached.work.users().get(work.user);
        tasks.copied().unwrap_or_default()
    })
}

fn task_count(list: &Amounts) -> usize {
    whole(amount_in(list, COUNT_ENTRY, &QuotaMeasure::Tasks))
}

fn whole(count: Milli) -> usize {
    usize::try_from(count.get() / ONE.get()).unwrap_or(usize::MAX)
}
