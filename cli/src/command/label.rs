//! `stoa label` and `stoa annotate`.

use serde_json::{Map, Value, json};

use super::selection::{SelectorFlags, split_at_changes};
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;
use crate::target::TargetObject;

/// Flags of `label` and `annotate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND [NAME...] or KIND/NAME..., then KEY=VALUE to set and KEY- to remove
    #[arg(required = true, value_name = "KIND[/NAME] KEY=VALUE")]
    words: Vec<String>,
    #[command(flatten)]
    selector: SelectorFlags,
    /// Overwrite existing values
    #[arg(long)]
    overwrite: bool,
    /// Do a server-side dry run
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The metadata map to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataField {
    /// `metadata.labels`.
    Label,
    /// `metadata.annotations`.
    Annotation,
}

impl MetadataField {
    const fn field(self) -> &'static str {
        match self {
            Self::Label => "labels",
            Self::Annotation => "annotations",
        }
    }

    const fn manager(self) -> &'static str {
        match self {
            Self::Label => "stoa-label",
            Self::Annotation => "stoa-annotate",
        }
    }

    const fn past_tense(self) -> &'static str {
        match self {
            Self::Label => "labeled",
            Self::Annotation => "annotated",
        }
    }
}

/// Runs `label` or `annotate`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags, field: MetadataField) -> CliResult {
    let (words, changes) = parse_changes(&args.words)?;
    let connect = args.connect.clone().or(outer);
    let selected = args.selector.args(&words).objects(&connect).await?;
    selected
        .for_each(async |cluster, one| update_object(cluster, &args, one, &changes, field).await)
        .await
}

/// Splits the arguments into objects and changes: `KEY=VALUE` sets a key, `KEY-` removes it.
pub(super) fn parse_changes(words: &[String]) -> CliResult<(Vec<String>, Map<String, Value>)> {
    let (objects, rest) = split_at_changes(words);
    let mut changes = Map::new();
    for word in rest {
        let (key, value) = match word.split_once('=') {
            Some((key, value)) => (key, Value::from(value)),
            None => match word.strip_suffix('-') {
                Some(key) => (key, Value::Null),
                None => {
                    return Err(CliError::usage(format!("invalid argument {word:?}"))
                        .hint("use KEY=VALUE to set a key, or KEY- to remove it"));
                }
            },
        };
        if changes.insert(key.to_owned(), value).is_some() {
            return Err(CliError::usage(format!("{key:?} is specified twice")));
        }
    }
    if changes.is_empty() {
        return Err(CliError::usage("nothing to change").hint("specify KEY=VALUE or KEY-"));
    }
    Ok((objects.to_vec(), changes))
}

async fn update_object(
    cluster: &ClusterConnection,
    args: &Args,
    target: &TargetObject,
    changes: &Map<String, Value>,
    field: MetadataField,
) -> CliResult {
    let path = target.path();
    let live = cluster.fetch(CliRequest::get(&path)).await?;
    let present = &live["metadata"][field.field()];
    if !args.overwrite
        && let Some((key, is)) = first_conflict(present, changes)
    {
        return Err(CliError::new(format!(
            "{} already has {key} with value {is}",
            target.label()
        ))
        .hint("pass --overwrite to replace it"));
    }
    // It has no resourceVersion, with which any change of the object's status would fail it.
    let patch = json!({"metadata": {field.field(): changes}});
    let mut path = with_query(&path, &[("fieldManager", field.manager())]);
    if args.dry_run {
        path = with_query(&path, &[("dryRun", "All")]);
    }
    let request = CliRequest::patch(path, MERGE_PATCH, &patch);
    let stored = cluster.write(request).await?;
    let same = stored["metadata"][field.field()] == *present;
    let word = if same {
        "not changed"
    } else {
        field.past_tense()
    };
    let suffix = if args.dry_run {
        " (server dry run)"
    } else {
        ""
    };
    output::line(&format!("{} {word}{suffix}", target.label()))
}

/// Returns the first key that already has a different value.
fn first_conflict<'a>(
    present: &'a Value,
    changes: &'a Map<String, Value>,
) -> Option<(&'a str, &'a str)> {
    changes.iter().find_map(|(key, wanted)| {
        let is = present[key.as_str()].as_str()?;
        (wanted.is_string() && wanted != is).then_some((key.as_str(), is))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_split_into_objects_and_changes() {
        for (line, expected) in [
            ("task x a=b", "task x | {\"a\":\"b\"}"),
            ("task/x a=b c-", "task/x | {\"a\":\"b\",\"c\":null}"),
            ("tasks example.com/a=", "tasks | {\"example.com/a\":\"\"}"),
            ("task x", "error"),
            ("task x a=b a-", "error"),
            ("task x a=b y", "error"),
        ] {
            let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
            let got = parse_changes(&words).map_or("error".to_owned(), |(objects, changes)| {
                format!("{} | {}", objects.join(" "), Value::from(changes))
            });
            assert_eq!(got, expected, "{line}");
        }
    }

    #[test]
    fn existing_values_require_overwrite() {
        let present = json!({"a": "b"});
        let changes = |value: Value| value.as_object().cloned().unwrap();
        assert_eq!(
            first_conflict(&present, &changes(json!({"a": "c"}))),
            Some(("a", "b"))
        );
        assert_eq!(
            first_conflict(&present, &changes(json!({"a": "b", "x": "y"}))),
            None
        );
        assert_eq!(first_conflict(&present, &changes(json!({"a": null}))), None);
        assert_eq!(
            first_conflict(&Value::Null, &changes(json!({"a": "c"}))),
            None
        );
    }
}
