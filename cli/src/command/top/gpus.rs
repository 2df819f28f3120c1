//! `stoa top gpus`, which every user may run.

use std::collections::BTreeMap;

use stoa_manifests::kinds::gpu::{GpuList, ListedGpu};

use super::format_size;
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::exit::CliResult;
use crate::output::{self, Grid};

const PATH: &str = "/apis/stoa.dev/v1/gpus";

pub(super) async fn print(cluster: &ClusterConnection) -> CliResult {
    let cards = decode::<GpuList>(&cluster.fetch(CliRequest::get(PATH)).await?)?.items;
    if cards.is_empty() {
        output::note("no agent lists a GPU");
        return Ok(());
    }
    let mut grid = Grid::new(&[
        "AGENT",
        "GPU",
        "MODEL",
        "MEMORY",
        "FREE",
        "HEALTH",
        "FAILED RUNS",
    ]);
    for ListedGpu { agent, free, card } in cards {
        let unknown = || "<unknown>".to_owned();
        let mig_note = if card.mig { " (MIG)" } else { "" };
        grid.add_row(vec![
            agent,
            card.name,
            Some(card.model)
                .filter(|model| !model.is_empty())
                .unwrap_or_else(unknown),
            card.memory_bytes
                .map_or_else(unknown, |bytes| format_size(bytes.unsigned_abs())),
            if free { "yes" } else { "no" }.to_owned(),
            format!("{:?}{mig_note}", card.health),
            card.failed_runs.to_string(),
        ]);
    }
    output::line(&grid.render())
}

/// Returns `FREE/ALL` for each agent that has GPUs. It is empty if the servers cannot list them.
pub(super) async fn free_by_agent(cluster: &ClusterConnection) -> BTreeMap<String, String> {
    let response = cluster.send(CliRequest::get(PATH)).await.ok();
    let list = response.and_then(|response| decode::<GpuList>(&response.value).ok());
    let mut counts = BTreeMap::<String, (usize, usize)>::new();
    for card in list.unwrap_or_default().items {
        let (free, all) = counts.entry(card.agent).or_default();
        *free += usize::from(card.free);
        *all += 1;
    }
    let texts = counts
        .into_iter()
        .map(|(agent, (free, all))| (agent, format!("{free}/{all}")));
    texts.collect()
}
