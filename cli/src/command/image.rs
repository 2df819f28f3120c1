//! `stoa image`: manages the images that are uploaded to agents instead of pulled from a registry.

mod archives;
mod load;
mod outdated;

use std::collections::{BTreeMap, BTreeSet};

use clap::Subcommand;
use futures::future::join_all;
use kube::ResourceExt;
use serde_json::Value;
use stoa_image::loaded::{LoadedImage, LoadedImageList, full_name as full_image_name};
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_manifests::wire::ArchivedImage;

use super::top::format_size;
use crate::cluster::{CliRequest, ClusterConnection, decode, items, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::name::TargetName;
use crate::output::{self, Grid};
use crate::selection::refuse_empty_selector;

const AGENTS: &str = "/apis/stoa.dev/v1/agents";

/// Each agent gets a connection and a copy of the archive. A registry serves more of them better.
const AGENTS_MAX: usize = 64;

/// Flags of `image`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: ImageCommand,
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// Upload the images of an archive to the agents, e.g. `docker save app:dev | stoa image load -`
    Load {
        #[command(flatten)]
        archive: load::ArchiveFlags,
        #[command(flatten)]
        agents: AgentFlags,
    },
    /// List the loaded images
    #[command(visible_alias = "ls")]
    List(AgentFlags),
    /// Remove loaded images; running containers keep theirs
    #[command(visible_alias = "rm")]
    Remove {
        /// Names of images
        #[arg(required = true, value_name = "IMAGE", value_parser = full_image_name)]
        names: Vec<String>,
        #[command(flatten)]
        agents: AgentFlags,
    },
}

#[derive(Debug, clap::Args)]
struct AgentFlags {
    /// Only this agent; may be repeated [default: all ready agents]
    #[arg(long = "agent", value_name = "NAME", value_delimiter = ',')]
    agents: Vec<TargetName>,
    /// Only the agents with these labels, e.g. zone=a
    #[arg(short = 'l', long, value_name = "SELECTOR", conflicts_with = "agents")]
    selector: Option<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The agents that a command is sent to.
struct ImageTargets {
    cluster: ClusterConnection,
    agents: BTreeSet<String>,
    /// Whether the command is also for agents that join later, and so for the servers.
    is_whole_cluster: bool,
}

/// Runs `image`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        ImageCommand::Load { archive, agents } => {
            refuse_empty_selector("-l", agents.selector.as_deref())?;
            let input = archive.open().await?;
            load::run(input, &agents.select(outer).await?).await
        }
        ImageCommand::List(agents) => list(&agents.select(outer).await?).await,
        ImageCommand::Remove { names, agents } => {
            refuse_empty_selector("-l", agents.selector.as_deref())?;
            remove(&names, &agents.select(outer).await?).await
        }
    }
}

impl AgentFlags {
    async fn select(self, outer: &ConnectionFlags) -> CliResult<ImageTargets> {
        let cluster = self.connect.or(outer).cluster().await?;
        let is_whole_cluster = self.agents.is_empty() && self.selector.is_none();
        let mut agents = BTreeSet::from_iter(self.agents.iter().map(ToString::to_string));
        if agents.is_empty() {
            let selector = self.selector.unwrap_or_default();
            let path = with_query(AGENTS, &[("labelSelector", &selector)]);
            for agent in items::<Agent>(cluster.fetch(CliRequest::get(path)).await?) {
                let name = agent.name_any();
                if agent
                    .status
                    .is_some_and(|status| status.phase == AgentPhase::Ready)
                {
                    agents.insert(name);
                } else {
                    output::warn(&[format!("skipping agent {name}, which is not ready")]);
                }
            }
        }
        match agents.len() {
            0 if !is_whole_cluster => {
                Err(CliError::new("no agent is selected and ready").hint("see `stoa get agents`"))
            }
            0..=AGENTS_MAX => Ok(ImageTargets {
                cluster,
                agents,
                is_whole_cluster,
            }),
            count => Err(CliError::new(format!(
                "{count} agents are selected, but the limit is {AGENTS_MAX}"
            ))
            .hint("select fewer with --agent or --selector, or use a registry")),
        }
    }
}

impl ImageTargets {
    /// Sends a request to each agent. Prints the errors, and returns the agents of each image in the
    /// responses, and whether all agents have responded.
    async fn query(
        &self,
        name: Option<&str>,
        request: fn(String) -> CliRequest,
    ) -> (Vec<(&str, LoadedImage)>, CliResult) {
        let responses = self.agents.iter().map(async |agent| {
            let response = self
                .cluster
                .fetch(request(images_path(agent, name, None)))
                .await;
            (
                agent.as_str(),
                response.and_then(|list| decode::<LoadedImageList>(&list)),
            )
        });
        let mut images = Vec::new();
        let mut failures = Vec::new();
        for (agent, response) in join_all(responses).await {
            match response {
                Ok(list) => images.extend(list.items.into_iter().map(|image| (agent, image))),
                Err(error) => failures.push((agent, error)),
            }
        }
        (images, report_failures(failures))
    }
}

fn images_path(agent: &str, name: Option<&str>, archive: Option<&str>) -> String {
    let path = format!("{AGENTS}/{}/images", path_segment(agent));
    let name = name.map(|name| ("name", name));
    let archive = archive.map(|id| ("archive", id));
    with_query(&path, &Vec::from_iter(name.into_iter().chain(archive)))
}

/// Prints each distinct error once, with the agents that it came from.
fn report_failures(failures: Vec<(&str, CliError)>) -> CliResult {
    let mut agents = BTreeMap::<String, Vec<&str>>::new();
    let mut result = Ok(());
    for (agent, error) in failures {
        agents.entry(error.text()).or_default().push(agent);
        result = Err(CliError::silent(error.code()));
    }
    for (text, agents) in agents {
        output::note(&format!("error: on {}: {text}", agents.join(", ")));
    }
    result
}

async fn list(targets: &ImageTargets) -> CliResult {
    let (images, result) = targets.query(None, CliRequest::get).await;
    let mut rows: BTreeMap<_, (&LoadedImage, Vec<&str>)> = BTreeMap::new();
    for (agent, image) in &images {
        let row = rows.entry((&image.name, &image.id));
        row.or_insert((image, Vec::new())).1.push(agent);
    }
    let mut archived = targets
        .query_archived(CliRequest::get(ArchivedImage::PATH))
        .await?;
    archived.retain(|one| images.iter().all(|(_, image)| image.name != one.name));
    if rows.is_empty() && archived.is_empty() {
        return result.inspect(|()| output::note("No images are loaded."));
    }
    let mut grid = Grid::new(&["NAME", "IMAGE ID", "SIZE", "LOADED", "AGENTS"]);
    for (image, agents) in rows.into_values() {
        grid.add_row(vec![
            image.name.clone(),
            image
                .id
                .trim_start_matches("sha256:")
                .chars()
                .take(12)
                .collect(),
            format_size(image.size_bytes),
            format!("{:.0}", image.loaded_at),
            agents.join(","),
        ]);
    }
    for image in archived {
        grid.add_row(vec![
            image.name,
            "<unknown>".to_owned(),
            format_size(image.size_bytes),
            format!("{:.0}", image.loaded_at.0),
            "<none>".to_owned(),
        ]);
    }
    output::line(&grid.render()).and(result)
}

async fn remove(names: &[String], targets: &ImageTargets) -> CliResult {
    let mut outcome = Ok(());
    for name in names {
        // Otherwise an agent could get the image again in between.
        let was_archived = targets.remove_archived(name).await?;
        let request = |path| CliRequest::delete(path, &Value::Null);
        let (removed, mut result) = targets.query(Some(name), request).await;
        let agents: Vec<&str> = removed.iter().map(|(agent, _)| *agent).collect();
        if !agents.is_empty() {
            output::line(&format!("image {name} removed from {}", agents.join(", ")))?;
        } else if was_archived {
            output::line(&format!("image {name} removed from the servers"))?;
        } else if result.is_ok() {
            output::note(&format!(
                "error: image {name} is not loaded; see `stoa image list`"
            ));
            result = Err(CliError::silent(CliExitCode::NotFound));
        }
        outcome = outcome.and(result);
    }
    outcome
}
