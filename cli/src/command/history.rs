//! Reads RunHistories: the rows of an array's runs and of displaced work, and their logs and files.

pub(super) mod displaced;
pub(super) mod last_run;
mod run_set;

use futures::StreamExt;
use http::Response;
use kube::ResourceExt;
use kube::client::Body;
use stoa_client::ApiRequestError;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::{API_VERSION, Task};
use stoa_manifests::workload::IndexSet;

pub(super) use self::run_set::{RowPlace, RunOrigin, RunSet, StoredRun};
use crate::cluster::{CliRequest, ClusterConnection, path_segment, with_query};
use crate::exit::{CliError, CliResult};
use crate::{ambient, output};

/// A million rows have a thousand chunks. This many requests at a time hide the round trips.
const CHUNK_REQUESTS_MAX: usize = 6;

/// Each run may have another message, so only those of a few indexes are kept.
pub(super) const DETAILED_INDEXES_MAX: i32 = 100;

/// Returns a head. One that does not exist has no rows.
pub(super) async fn head(cluster: &ClusterConnection, name: &str) -> CliResult<RunHistory> {
    let head = get_head(cluster, name).await;
    head.map_err(|error| cluster.to_cli_error(error))
}

/// Like [`head`], for work that has Tasks of its own. A Role may allow only those.
pub(super) async fn head_if_allowed(
    cluster: &ClusterConnection,
    name: &str,
) -> CliResult<RunHistory> {
    match get_head(cluster, name).await {
        Err(error) if error.code() == Some(403) => Ok(RunHistory::head(&cluster.namespace, name)),
        head => head.map_err(|error| cluster.to_cli_error(error)),
    }
}

async fn get_head(cluster: &ClusterConnection, name: &str) -> Result<RunHistory, ApiRequestError> {
    match stoa_why::get(cluster.client(), &object_path(cluster, name)).await {
        Err(error) if error.is_not_found() => Ok(RunHistory::head(&cluster.namespace, name)),
        head => head,
    }
}

/// Lists the heads that match a label selector, or none if the user may not.
pub(super) async fn list_heads(
    cluster: &ClusterConnection,
    selector: &str,
) -> CliResult<Vec<RunHistory>> {
    let path = with_query(&collection_path(cluster), &[("labelSelector", selector)]);
    let mut heads = Vec::new();
    match stoa_why::for_each(cluster.client(), &path, |head| heads.push(head)).await {
        Err(error) if !matches!(error.code(), Some(403 | 404)) => Err(cluster.to_cli_error(error)),
        Ok(()) | Err(_) => Ok(heads),
    }
}

/// Which rows of a history to read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RowFilter<'a> {
    /// `None` means all.
    pub(super) indexes: Option<&'a IndexSet>,
    /// The chunks before this one are left out.
    pub(super) first_chunk: usize,
}

impl<'a> RowFilter<'a> {
    pub(super) const fn of(indexes: Option<&'a IndexSet>) -> Self {
        Self {
            indexes,
            first_chunk: 0,
        }
    }

    fn chunk_numbers(self, head: &RunHistory) -> Vec<usize> {
        let mut numbers = Vec::from_iter(self.first_chunk..head.spec.chunks.len());
        if let Some(indexes) = self.indexes {
            numbers.retain(|number| {
                let span = IndexSet::parse(Some(head.spec.chunks[*number].as_str()), i32::MAX);
                !span.intersection(indexes).is_empty()
            });
        }
        numbers
    }
}

/// Returns the runs of a history, and those that its pilots among `tasks` have yet to record. Only the
/// runs of up to [`DETAILED_INDEXES_MAX`] indexes have their messages.
///
/// A row moves from its pilot to the head, and from there to a chunk. So the caller must have read
/// the tasks before the head. Otherwise a row could move past the reader.
pub(super) async fn read_runs(
    cluster: &ClusterConnection,
    head: &RunHistory,
    tasks: &[Task],
    filter: RowFilter<'_>,
) -> CliResult<RunSet> {
    let runs = read_remaining_runs(cluster, head, tasks, filter).await?;
    if runs.has_deleted_rows {
        let name = head.name_any();
        output::warn(&[format!(
            "some rows of runhistory/{name} have been deleted, so their runs are missing"
        )]);
    }
    Ok(runs)
}

/// Like [`read_runs`], but prints no warning about deleted rows.
pub(super) async fn read_remaining_runs(
    cluster: &ClusterConnection,
    head: &RunHistory,
    tasks: &[Task],
    filter: RowFilter<'_>,
) -> CliResult<RunSet> {
    let mut runs = RunSet::new(head.name_any());
    runs.items.clone_from(&head.spec.items);
    runs.keeps_messages = filter
        .indexes
        .is_some_and(|indexes| indexes.count() <= DETAILED_INDEXES_MAX);
    let requests = futures::stream::iter(filter.chunk_numbers(head)).map(|number| async move {
        let path = object_path(cluster, &head.chunk_name(number));
        let chunk = stoa_why::get::<RunHistory>(cluster.client(), &path).await;
        (number, chunk)
    });
    let mut chunks = Box::pin(requests.buffered(CHUNK_REQUESTS_MAX));
    while let Some((number, chunk)) = chunks.next().await {
        // A user may delete a chunk, or the head of an array that then goes on with a new one.
        if chunk.as_ref().is_err_and(ApiRequestError::is_not_found) {
            runs.has_deleted_rows = true;
            continue;
        }
        let chunk = chunk.map_err(|error| {
            let name = head.chunk_name(number);
            CliError::new(format!("cannot read the rows of runhistory/{name}"))
                .with_cause(cluster.to_cli_error(error).text())
        })?;
        runs.add_table(&chunk.spec.runs, RowPlace::Chunk(number), filter.indexes);
    }

    runs.add_table(&head.spec.runs, RowPlace::Head, filter.indexes);
    let now_ms = ambient::now().as_millisecond();
    for task in tasks {
        runs.add_pilot(task, filter.indexes, now_ms);
    }
    runs.sort();
    Ok(runs)
}

/// Requests the `log` or the `archive` of a source. `route` includes its query.
pub(super) async fn open(
    cluster: &ClusterConnection,
    origin: &RunOrigin,
    route: &str,
) -> Result<Response<Body>, ApiRequestError> {
    let (history, params) = locate(cluster, origin);
    let params = Vec::from_iter(params.iter().map(|(key, value)| (*key, value.as_str())));
    let path = format!("{history}/{}", with_query(route, &params));
    Box::pin(cluster.open(CliRequest::get(path).accept("*/*"))).await
}

/// Returns the path of the history through which a source is read, and the parameters that select it.
pub(super) fn locate(
    cluster: &ClusterConnection,
    origin: &RunOrigin,
) -> (String, Vec<(&'static str, String)>) {
    let source = &origin.source;
    let mut params = vec![
        ("uid", source.uid.clone()),
        ("attempt", source.attempt.to_string()),
    ];
    // Given the head, the server also finds a row that has moved on since it was read.
    let mut name = origin.head.clone();
    match origin.place {
        RowPlace::Chunk(number) => name = format!("{name}.{number}"),
        RowPlace::Head => {}
        RowPlace::Pilot => params.push(("task", source.task.clone())),
    }
    (object_path(cluster, &name), params)
}

fn collection_path(cluster: &ClusterConnection) -> String {
    let namespace = path_segment(&cluster.namespace);
    format!("/apis/{API_VERSION}/namespaces/{namespace}/runhistories")
}

pub(super) fn object_path(cluster: &ClusterConnection, name: &str) -> String {
    format!("{}/{}", collection_path(cluster), path_segment(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chunks_whose_span_has_a_wanted_index_are_read() {
        let mut head = RunHistory::head("lab", "h");
        head.spec.chunks = ["0-999", "5-1999", "", "2000-2999"]
            .map(String::from)
            .into();
        let indexes = IndexSet::parse(Some("7,2999"), i32::MAX);
        let mut filter = RowFilter::of(Some(&indexes));
        assert_eq!(filter.chunk_numbers(&head), [0, 1, 3]);
        filter.first_chunk = 1;
        assert_eq!(filter.chunk_numbers(&head), [1, 3]);
        assert_eq!(RowFilter::default().chunk_numbers(&head), [0, 1, 2, 3]);
    }
}
