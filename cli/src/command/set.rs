//! `stoa set`: changes the images, variables or resources of a workload's containers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, EnvVar};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Map, Value, json};
use stoa_manifests::resources::Milli;

use super::label::parse_changes;
use super::selection::{self, SelectorFlags};
use super::write::{WriteFlags, key_value, share_connection_flag};
use crate::cluster::{CliRequest, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::selection::read_all;
use crate::target::TargetObject;

/// Flags of `set`.
#[derive(Debug, clap::Args)]
#[command(mut_args(share_connection_flag))]
pub(crate) struct Args {
    #[command(subcommand)]
    command: SetCommand,
    #[command(flatten)]
    selector: SelectorFlags,
    #[command(flatten)]
    write: WriteFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Subcommand)]
enum SetCommand {
    /// Set the images of containers
    Image {
        /// KIND NAME or KIND/NAME, then CONTAINER=IMAGE; the container * means all
        #[arg(required = true, value_name = "KIND[/NAME] CONTAINER=IMAGE")]
        words: Vec<String>,
    },
    /// Set and remove environment variables
    Env {
        /// KIND NAME or KIND/NAME, then KEY=VALUE to set and KEY- to remove
        #[arg(required = true, value_name = "KIND[/NAME] KEY=VALUE")]
        words: Vec<String>,
        /// Container to change; * means all
        #[arg(short, long, default_value = "*", value_parser = parse_container, value_name = "NAME")]
        containers: String,
    },
    /// Set the requests and limits of containers
    Resources {
        /// KIND NAME or KIND/NAME
        #[arg(required = true, value_name = "KIND[/NAME]")]
        words: Vec<String>,
        /// Container to change; * means all
        #[arg(short, long, default_value = "*", value_parser = parse_container, value_name = "NAME")]
        containers: String,
        /// Requests, e.g. cpu=100m,memory=256Mi
        #[arg(long, required_unless_present = "limits", value_delimiter = ',', value_parser = parse_amount, value_name = "RESOURCES")]
        requests: Vec<(String, Quantity)>,
        /// Limits, e.g. cpu=1,memory=512Mi
        #[arg(long, value_delimiter = ',', value_parser = parse_amount, value_name = "RESOURCES")]
        limits: Vec<(String, Quantity)>,
    },
}

/// A change of the containers that have a name, or of all for `*`.
type ContainerEdit<'a> = (String, Box<dyn Fn(&mut Container) + 'a>);

fn parse_container(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || (text.contains('*') && text != "*") {
        return Err("use a container's name, or * for all");
    }
    Ok(text.to_owned())
}

fn parse_amount(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = key_value(text)?;
    amount.parse::<Milli>().map_err(|e| e.to_string())?;
    Ok((name, Quantity(amount)))
}

/// Runs `set`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (words, edits, verb) = args.command.parse()?;
    let connect = args.connect.or(outer);
    let selected = args.selector.args(&words).objects(&connect).await?;
    // As in kubectl, nothing changes unless all objects exist.
    selected.failure.result()?;
    let reads = selected.targets.iter().map(async |target| {
        let request = CliRequest::get(target.path());
        selected.cluster.fetch(request).await.map(drop)
    });
    read_all(reads).await?;
    let updates = selected.for_each(async |cluster, target| {
        let edit = |object: &mut Value| edit_containers(target, object, &edits);
        args.write
            .update(cluster, target, ("stoa-set", verb), edit)
            .await
    });
    updates.await
}

impl SetCommand {
    /// Returns the words that name objects, the changes, and what to print after an object's name.
    fn parse(&self) -> CliResult<(Vec<String>, Vec<ContainerEdit<'_>>, &'static str)> {
        match self {
            Self::Image { words } => {
                let (words, pairs) = selection::split_at_changes(words);
                let pairs = pairs.iter().map(|pair| key_value(pair).ok());
                let pairs = pairs
                    .collect::<Option<Vec<_>>>()
                    .filter(|it| !it.is_empty());
                let pairs = pairs.ok_or_else(|| CliError::usage("expected CONTAINER=IMAGE"))?;
                let names: BTreeSet<_> = pairs.iter().map(|(name, _)| name).collect();
                if names.len() < pairs.len() {
                    return Err(CliError::usage("a container is specified twice"));
                }
                let edits = pairs.into_iter().map(|(name, image)| -> ContainerEdit<'_> {
                    (name, Box::new(move |it| it.image = Some(image.clone())))
                });
                Ok((words.to_vec(), edits.collect(), "image updated"))
            }
            Self::Env { words, containers } => {
                let (objects, changes) = parse_changes(words)?;
                let edit = move |it: &mut Container| set_env(it, words, &changes);
                Ok((
                    objects,
                    vec![(containers.clone(), Box::new(edit))],
                    "env updated",
                ))
            }
            Self::Resources {
                words,
                containers,
                requests,
                limits,
            } => {
                let edit = move |container: &mut Container| {
                    let own = container.resources.get_or_insert_default();
                    for (list, amounts) in
                        [(&mut own.requests, requests), (&mut own.limits, limits)]
                    {
                        if !amounts.is_empty() {
                            list.get_or_insert_default().extend(amounts.iter().cloned());
                        }
                    }
                };
                let verb = "resource requirements updated";
                Ok((
                    words.clone(),
                    vec![(containers.clone(), Box::new(edit))],
                    verb,
                ))
            }
        }
    }
}

/// Applies the changes. New variables keep the order of `words`, as one may refer to an earlier one.
fn set_env(container: &mut Container, words: &[String], changes: &Map<String, Value>) {
    let mut env = container.env.take().unwrap_or_default();
    env.retain(|old| changes.get(&old.name) != Some(&Value::Null));
    for (name, value) in words.iter().filter_map(|word| key_value(word).ok()) {
        let new = EnvVar {
            name,
            value: Some(value).filter(|value| !value.is_empty()),
            value_from: None,
        };
        match env.iter_mut().rfind(|old| old.name == new.name) {
            Some(old) => *old = new,
            None => env.push(new),
        }
    }
    container.env = (!env.is_empty()).then_some(env);
}

fn edit_containers(
    target: &TargetObject,
    object: &mut Value,
    edits: &[ContainerEdit<'_>],
) -> CliResult {
    let path = match &*target.kind.kind {
        "Pod" => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template/spec",
        _ => "/spec/template/spec",
    };
    let label = target.label();
    let spec = object.pointer_mut(path);
    let spec = spec.ok_or_else(|| CliError::new(format!("{label} has no Pod template")))?;
    let mut names = Vec::new();
    for field in ["initContainers", "containers"] {
        let Some(list) = spec.get_mut(field) else {
            continue;
        };
        let mut containers: Vec<Container> = decode(list)?;
        for container in &mut containers {
            names.push(container.name.clone());
            for (name, edit) in edits {
                if name == "*" || *name == container.name {
                    edit(container);
                }
            }
        }
        *list = json!(containers);
    }
    match edits
        .iter()
        .find(|(name, _)| name != "*" && !names.contains(name))
    {
        None => Ok(()),
        Some((name, _)) => Err(CliError::new(format!("{label} has no container {name:?}"))
            .hint(format!("its containers are {}", names.join(", ")))),
    }
}
