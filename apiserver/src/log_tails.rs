//! The ends of the logs of tasks that have finished on the hosts of AgentGroups.
//!
//! They are store records and not objects, so only the subresource `log` returns them, and older
//! releases ignore them.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use client::channel::STDOUT;
use client::pipe::{PipeChunk, PipeMessage};
use jiff::{SignedDuration, Timestamp};
use manifests::kinds::GROUP;
use manifests::wire::{ContainerLogTail, LogTail};
use objects::params::Params;
use objects::status::StatusError;
use objects::{keys, metadata};
use registry::staged_txn::StagedTxn;
use registry::task_fields::TaskFields;
use store::Revision;

/// A key continues with `NAMESPACE:NAME`.
pub(crate) const PREFIX: &str = "/log-tails/";

/// With full tails, this takes about 45 MiB of the store.
const TAILS_MAX: usize = 2_048;

pub(crate) fn key(namespace: &str, name: &str) -> Bytes {
    format!("{PREFIX}{namespace}:{name}").into()
}

/// Stores the tails that are of this agent's current runs, and evicts others beyond the limit.
///
/// # Errors
/// 413.
pub(crate) fn save(
    staged: &mut StagedTxn,
    agent: &str,
    tails: &[LogTail],
) -> Result<(), StatusError> {
    if tails.len() > LogTail::BATCH_MAX || !tails.iter().all(is_within_limits) {
        return Err(StatusError::too_large("the log tails are too large"));
    }
    let mut all: BTreeMap<_, _> = staged.view().keys(PREFIX.as_bytes()).collect();
    for tail in tails {
        let Some(task) = staged.read(&task_key(tail)) else {
            continue;
        };
        let fields = TaskFields::of(&task);
        if metadata::text(&task, "uid") == tail.uid
            && fields.spec.agent == Some(agent)
            && fields.status.attempt == u64::from(tail.attempt)
        {
            let key = key(&tail.namespace, &tail.name);
            staged.put(
                &key,
                serde_json::to_value(tail).map_err(StatusError::internal)?,
            );
            all.insert(key, Revision::MAX);
        }
    }
    while all.len() > TAILS_MAX
        && let Some(key) = next_to_evict(&all)
    {
        staged.remove(&key);
        all.remove(&key);
    }
    Ok(())
}

/// Removes the tail at this key if its task is gone.
pub(crate) fn remove_if_orphaned(staged: &mut StagedTxn, key: &Bytes) {
    let Some(tail) = staged.peek::<LogTail>(key) else {
        return;
    };
    let task = staged.read(&task_key(&tail));
    if task.is_none_or(|task| metadata::text(&task, "uid") != tail.uid) {
        staged.remove(key);
    }
}

fn task_key(tail: &LogTail) -> Bytes {
    keys::object(GROUP, "tasks", Some(&tail.namespace), &tail.name)
}

fn is_within_limits(tail: &LogTail) -> bool {
    const NAME_BYTES_MAX: usize = 63;
    let all = &tail.containers;
    all.len() <= LogTail::CONTAINERS_MAX
        && all.iter().all(|one| one.name.len() <= NAME_BYTES_MAX)
        && all.iter().map(|one| one.lines.0.len()).sum::<usize>() <= LogTail::BYTES_MAX
}

/// Returns the oldest tail of the namespace that has the most, so that no tenant displaces all others.
fn next_to_evict(all: &BTreeMap<Bytes, Revision>) -> Option<Bytes> {
    let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
    for (key, revision) in all {
        let namespace = key.split(|byte| *byte == b':').next();
        by_namespace
            .entry(namespace)
            .or_default()
            .push((revision, key));
    }
    let largest = by_namespace.into_values().max_by_key(Vec::len)?;
    largest.into_iter().min().map(|(_, key)| key.clone())
}

/// Returns what a log request with these parameters gets of a container's lines.
///
/// # Errors
/// 400 for an invalid parameter, or for a single stream.
pub(crate) fn render(
    lines: &[u8],
    params: &Params,
    now: Timestamp,
) -> Result<Vec<u8>, StatusError> {
    if params.other("stream").is_some_and(|stream| stream != "All") {
        return Err(StatusError::bad_request(
            "the task's host is gone, and the saved end of its log does not separate the streams",
        ));
    }
    let ago = parameter(params, "sinceSeconds")?.map(SignedDuration::from_secs);
    let since = parameter(params, "sinceTime")?.or(ago.and_then(|ago| now.checked_sub(ago).ok()));
    let lines = lines
        .split_inclusive(|byte| *byte == b'\n')
        .filter_map(|line| {
            let mut parts = line.splitn(2, |byte| *byte == b' ');
            let time: Timestamp = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
            let shown = if params.flag("timestamps") {
                line
            } else {
                parts.next()?
            };
            since.is_none_or(|since| time >= since).then_some(shown)
        });
    let lines: Vec<_> = lines.collect();
    let count = parameter(params, "tailLines")?.unwrap_or(usize::MAX);
    let mut text = lines[lines.len().saturating_sub(count)..].concat();
    text.truncate(parameter(params, "limitBytes")?.unwrap_or(usize::MAX));
    Ok(text)
}

/// Returns the result of [`render`] as framed messages, which say if it is only a log's end.
pub(crate) fn framed(text: Vec<u8>, tail: &ContainerLogTail) -> Vec<u8> {
    // A request that leaves out saved lines does not ask for earlier ones.
    let count = |text: &[u8]| text.split_inclusive(|byte| *byte == b'\n').count();
    let is_whole = tail.whole || count(&text) < count(&tail.lines.0);
    let why = "the beginning of the log is missing: its agent does not respond or has lost it, and the servers keep only its end";
    let gap = (!is_whole).then(|| PipeMessage::Gap(why.to_owned()));
    let end = PipeMessage::End(text.len() as u64);
    let data = PipeMessage::Data(PipeChunk {
        channel: STDOUT,
        offset: 0,
        bytes: text.into(),
    });
    let messages = gap.into_iter().chain([data, end]);
    messages
        .flat_map(|message| message.encode_framed())
        .collect()
}

fn parameter<T: FromStr>(params: &Params, name: &str) -> Result<Option<T>, StatusError> {
    let parse = |text: &str| {
        let invalid = |_cause| StatusError::bad_request(format!("{name}: invalid value {text:?}"));
        text.parse().map_err(invalid)
    };
    params.other(name).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_namespace_loses_its_oldest_tail() {
        let all = [(key("a", "x"), 1), (key("b", "x"), 3), (key("b", "y"), 2)];
        assert_eq!(next_to_evict(&all.into()), Some(key("b", "y")));
    }

    #[test]
    fn a_tail_honours_the_options_of_a_log() {
        let lines = b"1970-01-01T00:00:01Z a b\n1970-01-01T00:00:05.5Z c";
        let now = Timestamp::from_second(6).unwrap();
        for (query, expected) in [
            ("follow=true&stream=All", Ok("a b\nc")),
            (
                "tailLines=1&timestamps=true",
                Ok("1970-01-01T00:00:05.5Z c"),
            ),
            ("sinceSeconds=2", Ok("c")),
            ("sinceTime=1970-01-01T00:00:02Z", Ok("c")),
            ("limitBytes=1", Ok("a")),
            ("tailLines=x", Err(400)),
            ("stream=Stderr", Err(400)),
        ] {
            let found = render(lines, &Params::parse(query).unwrap(), now);
            assert_eq!(
                found.map_err(|it| it.code()),
                expected.map(Vec::from),
                "{query}"
            );
        }
    }
}
