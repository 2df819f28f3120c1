//! `stoa events`, and the Events section of `stoa describe`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_manifests::codec;

use crate::cluster::{ClusterConnection, JSON, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::follow::ChangeFeed;
use crate::header::ObjectIdentity;
use crate::kinds::DiscoveredKind;
use crate::output::{self, Grid};
use crate::{ambient, target};

/// Flags of `events`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Watch for new events
    #[arg(short, long)]
    watch: bool,
    /// Show only events about this object
    #[arg(long = "for", value_name = "KIND/NAME")]
    about: Option<String>,
    /// Show only events of these types
    #[arg(long, value_delimiter = ',', value_parser = ["Normal", "Warning"], ignore_case = true, value_name = "TYPES")]
    types: Vec<String>,
    /// Show events in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `events`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster_for_reading().await?;
    let subject = match &args.about {
        None => None,
        Some(word) => {
            let target = target::TargetObject::from_word(&cluster, word).await?;
            Some((target.kind.kind, target.name.to_string()))
        }
    };
    let wanted = |event: &Event| {
        let own = event.type_.as_deref().unwrap_or_default();
        let mut types = args.types.iter();
        let has_type = args.types.is_empty() || types.any(|it| it.eq_ignore_ascii_case(own));
        has_type
            && subject.as_ref().is_none_or(|(kind, name)| {
                let object = &event.involved_object;
                object.kind.as_ref() == Some(kind) && object.name.as_ref() == Some(name)
            })
    };
    // Events about cluster-scoped objects live in `default`.
    let namespace = (!args.all_namespaces).then_some(cluster.namespace.as_str());
    let path = namespace.map_or_else(|| "/api/v1/events".to_owned(), collection_path);
    if args.watch {
        return watch(&cluster, path, wanted).await;
    }
    let events = list(&cluster, &path, wanted).await?;
    if events.is_empty() {
        output::note("No events found.");
        return Ok(());
    }
    output::line(&grid(&events).render())
}

fn collection_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{}/events", path_segment(namespace))
}

/// Returns the events about one object, oldest first.
pub(crate) async fn for_object(
    cluster: &ClusterConnection,
    kind: &DiscoveredKind,
    object: &Value,
) -> CliResult<Vec<Event>> {
    let identity = ObjectIdentity::of(object);
    // The name of a role may have the characters that delimit a selector's terms.
    let name = identity.name.replace('\\', "\\\\");
    let name = name.replace(',', "\\,").replace('=', "\\=");
    // The server indexes the events by the first field.
    let kind = &kind.kind;
    let fields = format!("involvedObject.name={name},involvedObject.kind={kind}");
    let path = collection_path(identity.namespace.unwrap_or("default"));
    let path = with_query(&path, &[("fieldSelector", &fields)]);
    list(cluster, &path, |_| true).await
}

async fn list(
    cluster: &ClusterConnection,
    path: &str,
    wanted: impl Fn(&Event) -> bool,
) -> CliResult<Vec<Event>> {
    let mut events = Vec::new();
    let keep = |event: Event| events.extend(Some(event).filter(&wanted));
    let listed = cluster.for_each_item(path, keep).await;
    listed.map_err(|error| cluster.to_cli_error(error))?;
    events.sort_by_key(last_seen);
    Ok(events)
}

fn decode_event(value: &Value) -> Option<Event> {
    codec::from_value(value).ok()
}

/// Prints the existing events, oldest first, then watches for new ones.
async fn watch(
    cluster: &ClusterConnection,
    path: String,
    wanted: impl Fn(&Event) -> bool,
) -> CliResult {
    let mut feed = ChangeFeed::new(cluster, path, JSON);
    let mut grid = grid(&[]);
    let mut listing = true;
    let mut fresh = Vec::new();
    loop {
        match feed.next().await? {
            ListWatchUpdate::Reset => {
                listing = true;
                // A restarted list returns the same pages again.
                fresh.clear();
            }
            ListWatchUpdate::Synced(_) => listing = false,
            ListWatchUpdate::Item(event) => fresh.extend(decode_event(&event).filter(&wanted)),
            ListWatchUpdate::Deleted(_) => {}
        }
        if !listing {
            fresh.sort_by_key(last_seen);
            let now = ambient::now();
            fresh
                .drain(..)
                .for_each(|event| grid.add_row(row(&event, now)));
            output::lines(&grid.drain())?;
        }
    }
}

/// Formats events as a table.
pub(crate) fn grid(events: &[Event]) -> Grid {
    let mut grid = Grid::new(&["LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"]);
    let now = ambient::now();
    events
        .iter()
        .for_each(|event| grid.add_row(row(event, now)));
    grid
}

fn row(event: &Event, now: Timestamp) -> Vec<String> {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    let object = &event.involved_object;
    let count = event
        .count
        .filter(|&count| count > 1)
        .map(|count| format!(" (x{count})"));
    let age = last_seen(event).map_or_else(|| "<unknown>".to_owned(), |seen| format_age(seen, now));
    vec![
        format!("{age}{}", count.unwrap_or_default()),
        text(&event.type_),
        text(&event.reason),
        format!(
            "{}/{}",
            text(&object.kind).to_lowercase(),
            text(&object.name)
        ),
        text(&event.message).trim().to_owned(),
    ]
}

fn last_seen(event: &Event) -> Option<Timestamp> {
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    let created = || {
        event
            .metadata
            .creation_timestamp
            .as_ref()
            .map(|time| time.0)
    };
    last.or_else(|| event.event_time.as_ref().map(|time| time.0))
        .or_else(created)
}

/// Formats the time since `then` as kubectl does.
pub(super) fn format_age(then: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(then).as_secs().max(0);
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => format!("{minutes}m{}s", seconds % 60),
        600..10_800 => format!("{minutes}m"),
        10_800..172_800 => format!("{hours}h"),
        _ => format!("{days}d"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_use_kubectl_units() {
        let then = Timestamp::from_second(1_000_000).unwrap();
        let table = [
            (0, "0s"),
            (119, "119s"),
            (125, "2m5s"),
            (700, "11m"),
            (10_800, "3h"),
            (200_000, "2d"),
        ];
        for (seconds, expected) in table {
            let now = Timestamp::from_second(1_000_000 + seconds).unwrap();
            assert_eq!(format_age(then, now), expected);
        }
    }
}
