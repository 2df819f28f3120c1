//! Splits lists and watch events into the JSON text of their objects, whatever their kind.
//!
//! `metadata.managedFields` is replaced by `null`: as a JSON tree it takes more time and memory than
//! the rest of a task. It stays only where it shows who has written the addresses of a load balancer.

use std::io::BufRead;

use bytes::Bytes;
use kube::core::{ListMeta, Status};
use serde::Deserialize;
use serde_json::value::RawValue;
use stoa_manifests::codec::{self, JsonFields};

use crate::error::{ApiRequestError, FailureStatus};
use crate::list_watch::{Event, ListWatchUpdate, ListedPage};

/// A list whose objects are still JSON text.
#[derive(Deserialize)]
pub(crate) struct RawList<'a> {
    #[serde(default)]
    pub(crate) metadata: ListMeta,
    #[serde(borrow)]
    pub(crate) items: Option<Vec<&'a RawValue>>,
}

#[derive(Deserialize)]
struct RawWatchEvent<'a> {
    r#type: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

/// Splits the body of a watch into lines. Only a line that spans chunks is copied.
#[derive(Debug, Default)]
pub(crate) struct WatchLines {
    /// The start of a line, from earlier chunks.
    partial: Vec<u8>,
    chunk: Bytes,
}

impl WatchLines {
    /// Adds a chunk, after `next_line` has returned `None`.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.chunk = chunk;
    }

    /// Returns the next complete line that is not blank.
    pub(crate) fn next_line(&mut self) -> Option<Bytes> {
        loop {
            let length = (&self.chunk[..]).skip_until(b'\n').ok()?;
            let mut line = self.chunk.split_to(length);
            if !line.ends_with(b"\n") {
                self.partial.extend_from_slice(&line);
                return None;
            }
            if !self.partial.is_empty() {
                self.partial.extend_from_slice(&line);
                line = std::mem::take(&mut self.partial).into();
            }
            if !line.trim_ascii().is_empty() {
                return Some(line);
            }
        }
    }
}

/// Splits one page of a list.
pub(crate) fn split_page(body: &Bytes) -> Result<ListedPage<Bytes>, ApiRequestError> {
    let mut page = split_page_untrimmed(body)?;
    for item in &mut page.items {
        *item = trim_object(body, item).0;
    }
    Ok(page)
}

/// Like [`split_page`], but the objects keep their managedFields.
pub(crate) fn split_page_untrimmed(body: &Bytes) -> Result<ListedPage<Bytes>, ApiRequestError> {
    let (rest, mut items) = split_item_lines(body).unwrap_or_else(|| (body.clone(), Vec::new()));
    let list: RawList<'_> = codec::from_slice(&rest).map_err(kube::Error::SerdeError)?;
    let object = |item: &RawValue| rest.slice_ref(item.get().as_bytes());
    items.extend(list.items.into_iter().flatten().map(object));
    Ok(ListedPage {
        items,
        version: list.metadata.resource_version.unwrap_or_default(),
        next: list.metadata.continue_.filter(|token| !token.is_empty()),
    })
}

/// Returns the list without its objects, and the objects, if each has a line. The servers write
/// large lists in that layout, so that the objects need not be scanned.
fn split_item_lines(body: &Bytes) -> Option<(Bytes, Vec<Bytes>)> {
    let mut lines = WatchLines::default();
    lines.push(body.clone());
    let head = lines
        .next_line()
        .filter(|it| it.ends_with(b"\"items\":[\n"))?;
    let mut items = Vec::new();
    loop {
        let line = lines.next_line().filter(|it| it.starts_with(b"{"))?;
        if lines.chunk.is_empty() {
            items.push(line.slice_ref(line.strip_suffix(b"]}\n")?));
            return Some(([&head[..], b"]}"].concat().into(), items));
        }
        items.push(line.slice_ref(line.strip_suffix(b",\n")?));
    }
}

/// Splits one line of a watch.
///
/// # Errors
/// The line is not a watch event, or it is an `ERROR` event.
pub fn split_event(line: &Bytes) -> Result<Event<Bytes>, ApiRequestError> {
    let (event_type, object) = match strip_envelope(line) {
        Some(parts) => parts,
        None => {
            let event: RawWatchEvent<'_> =
                codec::from_slice(line).map_err(kube::Error::SerdeError)?;
            (event.r#type.as_bytes(), event.object.get().as_bytes())
        }
    };
    let (object, version) = trim_object(line, object);
    let change = match event_type {
        b"ADDED" | b"MODIFIED" => Some(ListWatchUpdate::Item(object)),
        b"DELETED" => Some(ListWatchUpdate::Deleted(object)),
        b"BOOKMARK" => None,
        _ => {
            let status: Status = codec::from_slice(&object).map_err(kube::Error::SerdeError)?;
            return Err(FailureStatus::from(status).into());
        }
    };
    Ok(Event { change, version })
}

/// Returns the type and the object of an event in the servers' layout, without scanning the object.
fn strip_envelope(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = line.strip_prefix(br#"{"type":""#)?.strip_suffix(b"}\n")?;
    let (event_type, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'"')?);
    Some((event_type, rest.strip_prefix(br#"","object":"#)?))
}

/// Returns `object`, which is a part of `buffer`, without managedFields, and its resourceVersion.
pub(crate) fn trim_object(buffer: &Bytes, object: &[u8]) -> (Bytes, String) {
    // Servers write the metadata before spec and status, which are then not read.
    let json = str::from_utf8(object).unwrap_or_default();
    let metadata = JsonFields::of(json)
        .value_of("metadata")
        .unwrap_or_default();
    let mut fields = None;
    let mut version = None;
    for (name, text) in JsonFields::of(metadata) {
        match name {
            "managedFields" => fields = Some(text),
            "resourceVersion" => version = codec::from_str(text).ok(),
            _ => {}
        }
    }
    let text = match fields.filter(|fields| !fields.contains("f:loadBalancer\"")) {
        Some(fields) => {
            let (before, rest) = object.split_at(fields.as_ptr().addr() - object.as_ptr().addr());
            [before, b"null", &rest[fields.len()..]].concat().into()
        }
        None => buffer.slice_ref(object),
    };
    (text, version.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_page_with_a_line_for_each_object_is_split_unless_it_is_cut_off() {
        let body =
            Bytes::from("{\"metadata\":{\"continue\":\"c\"},\"items\":[\n{\"a\":[]},\n{}]}\n");
        assert!(split_item_lines(&body).is_some());
        let page = split_page(&body).unwrap();
        assert_eq!(page.items, ["{\"a\":[]}", "{}"]);
        assert_eq!(page.next.as_deref(), Some("c"));
        for length in 0..body.len() - 1 {
            assert!(split_page(&body.slice(..length)).is_err(), "{length}");
        }
    }

    #[test]
    fn only_the_managed_fields_of_the_object_itself_are_dropped_in_any_layout() {
        let metadata = json!({
            "labels": {"managedFields": "x", "resourceVersion": "1"},
            "managedFields": [{"manager": "]\""}], "resourceVersion": "7",
        });
        let nested = json!({"metadata": metadata});
        let object = json!({"count": 1, "data": nested, "metadata": metadata, "spec": nested});
        let mut wanted = object.clone();
        wanted["metadata"]["managedFields"] = Value::Null;
        let decode = |text: Bytes| codec::from_slice::<Value>(&text);
        for line in [
            format!("{{\"type\":\"ADDED\",\"object\":{object}}}\n"),
            format!("{{ \"object\": {object:#}, \"type\": \"MODIFIED\" }}\r\n"),
        ] {
            let event = split_event(&line.into()).unwrap();
            assert_eq!(event.version, "7");
            let change = event.change.unwrap().try_map(decode).unwrap();
            assert_eq!(change, ListWatchUpdate::Item(wanted.clone()));
        }
        let list = json!({"items": [object, {}], "metadata": {"continue": "more"}});
        let page = split_page(&list.to_string().into()).unwrap();
        assert_eq!(page.next.as_deref(), Some("more"));
        let items: Vec<_> = page.items.into_iter().flat_map(decode).collect();
        assert_eq!(items, [wanted, json!({})]);
    }

    #[test]
    fn the_managers_of_a_load_balancers_addresses_are_kept() {
        let fields = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
        let object = json!({"metadata": {"managedFields": [{"fieldsV1": fields}]}});
        let page = split_page(
            &json!({"items": [object], "metadata": {}})
                .to_string()
                .into(),
        );
        assert_eq!(page.unwrap().items, [object.to_string()]);
    }

    #[test]
    fn bookmarks_and_errors_are_no_changes() {
        let split = |event_type: &str, object: Value| {
            split_event(&format!("{{\"type\":\"{event_type}\",\"object\":{object}}}\n").into())
        };
        let bookmark = split("BOOKMARK", json!({"metadata": {"resourceVersion": "9"}})).unwrap();
        assert_eq!((bookmark.change, &*bookmark.version), (None, "9"));
        assert!(
            split("ERROR", json!({"code": 410}))
                .unwrap_err()
                .is_expired()
        );
        assert!(split_event(&"<html>\n".into()).unwrap_err().is_transient());
    }

    #[test]
    fn lines_do_not_depend_on_chunks() {
        let body = b"one\n\ntwo\nunfinished";
        for size in 1..=body.len() {
            let mut lines = WatchLines::default();
            let mut all = Vec::new();
            for chunk in body.chunks(size) {
                lines.push(chunk.into());
                all.extend(std::iter::from_fn(|| lines.next_line()));
            }
            assert_eq!(all, ["one\n", "two\n"], "{size}");
        }
    }
}
