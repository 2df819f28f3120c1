//! The ends of the logs of tasks that have finished on the hosts of AgentGroups.
//!
//! They are encrypted store records and not objects, so only the subresource `log` returns them, and
//! older releases ignore them.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use stoa_client::channel::STDOUT;
use stoa_client::pipe::{PipeChunk, PipeMessage};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::wire::{ContainerLogTail, IndexLogHeader, LogTail};
use stoa_manifests::workload::IndexSet;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::task_fields::TaskFields;
use stoa_registry::vault::Vault;
use stoa_store::{Revision, StoreView};

use crate::run_sources;

/// A key continues with `NAMESPACE:NAME:UID`. Those that 0.5.0 has written end with the name.
pub(crate) const PREFIX: &str = "/log-tails/";

/// With full tails, this takes about 45 MiB of the store.
const TAILS_MAX: usize = 2_048;

/// Bounds the response to a request for any number of indexes.
const UNSAVED_GAPS_MAX: usize = 10_000;

const CUT_MESSAGE: &str = "the beginning of the log is missing: its agent does not respond or has lost it, and the servers keep only its end";
const UNSAVED_MESSAGE: &str = "the log is missing: its agent does not respond or has lost it, and the servers keep the logs of only some indexes";

/// Returns how the keys of all tasks with this name start.
pub(crate) fn key(namespace: &str, name: &str) -> Bytes {
    format!("{PREFIX}{namespace}:{name}").into()
}

/// Returns the tail of the task with this uid, never a namesake's.
pub(crate) fn get(
    view: &StoreView,
    vault: &Vault,
    namespace: &str,
    name: &str,
    uid: &str,
) -> Option<LogTail> {
    let item = view.get(&key(namespace, &format!("{name}:{uid}")));
    let item = item.or_else(|| view.get(&key(namespace, name)))?;
    object::decode_as(&vault.open(item).value).filter(|tail: &LogTail| tail.uid == uid)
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
            let key = key(&tail.namespace, &format!("{}:{}", tail.name, tail.uid));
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

/// Returns the tails under a prefix within one namespace that have neither a task nor a row. Rows are
/// written no later than their task is removed, so none of these tails can be needed again.
pub(crate) fn orphans(view: &StoreView, vault: &Vault, prefix: &str) -> Vec<(Bytes, Revision)> {
    let without_task = view.keys(prefix.as_bytes()).filter_map(|(key, revision)| {
        let tail: LogTail = object::decode_as(&vault.open(view.get(&key)?).value)?;
        let task = view.get(&task_key(&tail));
        let is_gone = task.is_none_or(|task| object::uid(&task) != Some(tail.uid.as_str()));
        is_gone.then_some((tail.namespace, tail.uid, (key, revision)))
    });
    let mut tails = Vec::from_iter(without_task);
    let mut unnamed = BTreeSet::from_iter(tails.iter().map(|(_, uid, _)| uid.clone()));
    if let Some((namespace, ..)) = tails.first() {
        run_sources::remove_named(view, namespace, &mut unnamed);
    }
    tails.retain(|(_, uid, _)| unnamed.contains(uid));
    tails.into_iter().map(|(.., stored)| stored).collect()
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
    let gap = is_cut(&text, tail).then(|| PipeMessage::Gap(CUT_MESSAGE.to_owned()));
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

/// Returns the requested runs of a pilot's tail, whose entries are named `INDEX.RUN`, under their headers.
///
/// # Errors
/// As [`render`].
pub(crate) fn render_indexes(
    tail: &LogTail,
    params: &Params,
    now: Timestamp,
) -> Result<Vec<u8>, StatusError> {
    let indexes = IndexSet::parse(params.other("indexes"), i32::MAX);
    if indexes.is_empty() {
        return Err(StatusError::bad_request("indexes: required, such as 3-5"));
    }
    let wanted_run: Option<u32> = parameter(params, "run")?;
    let saved = tail.containers.iter().filter_map(|entry| {
        let (index, run) = entry.name.split_once('.')?;
        let (index, run) = (index.parse().ok()?, run.parse().ok()?);
        let is_wanted = indexes.contains(index) && wanted_run.is_none_or(|it| it == run);
        is_wanted.then_some(((index, run), Some(entry)))
    });
    let mut runs = BTreeMap::from_iter(saved);
    for index in indexes.iter().take(UNSAVED_GAPS_MAX) {
        if runs.range((index, 0)..=(index, u32::MAX)).next().is_none() {
            runs.insert((index, wanted_run.unwrap_or(0)), None);
        }
    }

    let line = |header: IndexLogHeader| format!("{}\n", serde_json::json!(header)).into_bytes();
    let mut body = Vec::new();
    for ((index, run), entry) in runs {
        let gap = |why: &str| {
            line(IndexLogHeader::Gap {
                index,
                run,
                message: why.to_owned(),
            })
        };
        let Some(entry) = entry else {
            body.extend(gap(UNSAVED_MESSAGE));
            continue;
        };
        let text = render(&entry.lines.0, params, now)?;
        if is_cut(&text, entry) {
            body.extend(gap(CUT_MESSAGE));
        }
        let bytes = u32::try_from(text.len()).map_err(StatusError::internal)?;
        body.extend(line(IndexLogHeader::Output { index, run, bytes }));
        body.extend(text);
    }
    body.extend(line(IndexLogHeader::End));
    Ok(body)
}

/// A request that leaves out saved lines does not ask for earlier ones.
fn is_cut(text: &[u8], tail: &ContainerLogTail) -> bool {
    let count = |text: &[u8]| text.split_inclusive(|byte| *byte == b'\n').count();
    !tail.whole && count(text) >= count(&tail.lines.0)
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
    fn cut_and_unsaved_indexes_get_a_gap() {
        let entries = [("3.1", false), ("1.0", true), ("9.0", true)];
        let entries = entries.map(|(name, whole)| ContainerLogTail {
            name: name.to_owned(),
            lines: k8s_openapi::ByteString(b"1970-01-01T00:00:01Z 7\n".to_vec()),
            whole,
        });
        let tail = LogTail {
            containers: entries.into(),
            ..LogTail::default()
        };
        let params = Params::parse("indexes=1-3").unwrap();
        let body = render_indexes(&tail, &params, Timestamp::UNIX_EPOCH).unwrap();
        let found = serde_json::Deserializer::from_slice(&body).into_iter::<serde_json::Value>();
        let expected = serde_json::json!([
            {"output": {"index": 1, "run": 0, "bytes": 2}}, 7,
            {"gap": {"index": 2, "run": 0, "message": UNSAVED_MESSAGE}},
            {"gap": {"index": 3, "run": 1, "message": CUT_MESSAGE}},
            {"output": {"index": 3, "run": 1, "bytes": 2}}, 7,
            "end",
        ]);
        assert_eq!(
            serde_json::Value::from_iter(found.map(Result::unwrap)),
            expected
        );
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
