//! `stoa why`: prints the subresource `why` of each object, or the list of problems.

mod index;

use futures::future::join_all;
use stoa_manifests::codec;
use stoa_why::explain::count;
use stoa_why::{ProblemList, Why};

use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::output;
use crate::selection::SelectionArgs;

/// The kinds in which a name without a kind is looked up.
const SEARCHED_KINDS: &str = "deployments,statefulsets,daemonsets,cronjobs,jobs,services,ingresses,\
    pods,tasks,taskgroups,persistentvolumeclaims,frameworks,agents,resourcepools";

/// Flags of `why`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND/NAME..., e.g. task/count-words; a NAME of any kind; NAME_7 or NAME_1,5-9; or a KIND, to list its problems
    /// [default: list all problems]
    #[arg(value_name = "KIND/NAME")]
    words: Vec<String>,
    /// List the problems of all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `why`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.or(outer);
    let cluster = connect.cluster_for_reading().await?;
    let namespace = (!args.all_namespaces).then_some(cluster.namespace.as_str());
    let Some(first) = args.words.first() else {
        let list = fetch_problems(&cluster, namespace, None).await?;
        return output::lines(&render_problems(&list, namespace));
    };
    let kinds = Kinds::discover(&cluster).await?;
    if args.words.len() == 1
        && let Ok(kind) = kinds.resolve(first)
    {
        let plural = if kind.plural == "nodes" {
            "agents"
        } else {
            &kind.plural
        };
        let namespace = if kind.namespaced { namespace } else { None };
        let list = fetch_problems(&cluster, namespace, Some(plural)).await?;
        return output::lines(&render_problems(&list, namespace));
    }
    if args.all_namespaces {
        return Err(
            CliError::usage("an object cannot be explained in all namespaces")
                .hint("use -n NAMESPACE, or leave out the name"),
        );
    }
    let targets = match &args.words[..] {
        words if words.iter().all(|word| index::is_index(word)) => {
            let mut jobs = Vec::new();
            for text in words {
                if let Some(job) = Box::pin(index::print_runs(&cluster, text)).await? {
                    jobs.push((kinds.resolve("jobs")?.clone(), TargetName::new(&job)?));
                }
            }
            jobs
        }
        [name] if !name.contains('/') => {
            find_by_name(&cluster, &kinds, &TargetName::new(name)?).await?
        }
        words => {
            let selection = SelectionArgs {
                is_read_only: true,
                ..SelectionArgs::of(words)
            };
            let targets = selection.objects(&connect).await?.targets.into_iter();
            targets.map(|target| (target.kind, target.name)).collect()
        }
    };
    for (kind, name) in targets {
        output::lines(&render(&explain(&cluster, &kind, &name).await?, "", ""))?;
    }
    Ok(())
}

/// Returns the problems of a namespace, or of all that the user may read. `resource` is the plural of
/// the only kind that is wanted.
pub(crate) async fn fetch_problems(
    cluster: &ClusterConnection,
    namespace: Option<&str>,
    resource: Option<&str>,
) -> CliResult<ProblemList> {
    let query = [
        ("namespace", namespace.unwrap_or_default()),
        ("resource", resource.unwrap_or_default()),
    ];
    let path = with_query("/apis/stoa.dev/v1/problems", &query);
    stoa_why::get(cluster.client(), &path)
        .await
        .map_err(|error| cluster.to_cli_error(error))
}

/// Adds `-n` to the commands that a line advises, so that they work as pasted. Their texts are
/// stored in objects, whose readers are already in that namespace.
fn with_namespace(line: &str, namespace: &str) -> String {
    if namespace.is_empty() || namespace == "default" {
        return line.to_owned();
    }
    let parts = line.split('`').map(|part| {
        let is_command = part.starts_with("stoa why ") || part.starts_with("stoa rollout ");
        if is_command && part.contains('/') && !part.contains(" -n ") {
            format!("{part} -n {namespace}")
        } else {
            part.to_owned()
        }
    });
    Vec::from_iter(parts).join("`")
}

/// Returns the lines that show the problems of this namespace, or of all.
pub(crate) fn render_problems(list: &ProblemList, namespace: Option<&str>) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in &list.items {
        let place = if namespace.is_none() && !problem.namespace.is_empty() {
            format!(" in namespace {}", problem.namespace)
        } else {
            String::new()
        };
        let entry = render(&problem.why, &format!("[{:?}] ", problem.level), &place);
        lines.extend(
            entry
                .iter()
                .map(|line| with_namespace(line, &problem.namespace)),
        );
    }
    if list.items.is_empty() {
        let place = namespace.map(|name| format!(" in namespace {name}"));
        lines.push(format!("No problems found{}.", place.unwrap_or_default()));
    }
    if list.omitted > 0 {
        lines.push(format!(
            "Not shown: {}.",
            count(list.omitted, "more problem")
        ));
    }
    if list.progressing > 0 {
        lines.push(format!(
            "Starting or stopping: {}.",
            count(list.progressing, "task")
        ));
    }
    lines.extend(
        list.unchecked
            .iter()
            .map(|what| format!("Not checked: {what}.")),
    );
    lines
}

fn render(why: &Why, prefix: &str, suffix: &str) -> Vec<String> {
    let details = why.lines.iter().map(|line| format!("  {line}"));
    [format!("{prefix}{}{suffix}", why.summary)]
        .into_iter()
        .chain(details)
        .collect()
}

/// Returns the objects with this name, without the Task of a Pod.
pub(super) async fn find_by_name(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    name: &TargetName,
) -> CliResult<Vec<(DiscoveredKind, TargetName)>> {
    let searched: Vec<_> = SEARCHED_KINDS
        .split(',')
        .filter_map(|plural| kinds.resolve(plural).ok())
        .collect();
    let requests = searched
        .iter()
        .map(|kind| cluster.send(CliRequest::get(kind.object_path(&cluster.namespace, name))));
    let mut found: Vec<(DiscoveredKind, TargetName)> = Vec::new();
    for (kind, response) in searched.iter().zip(join_all(requests).await) {
        match response {
            Ok(_)
                if kind.plural == "tasks"
                    && found.iter().any(|(kind, _)| kind.plural == "pods") => {}
            Ok(_) => found.push(((*kind).clone(), name.to_owned())),
            Err(error) if matches!(error.code(), Some(403 | 404)) => {}
            Err(error) => return Err(cluster.to_cli_error(error)),
        }
    }
    if found.is_empty() {
        let text = format!(
            "found no kind, and no object in namespace {}, named \"{name}\"",
            cluster.namespace
        );
        return Err(CliError::new(text)
            .with_code(CliExitCode::NotFound)
            .hint("use KIND/NAME, or run `stoa why` to list all problems"));
    }
    Ok(found)
}

async fn explain(
    cluster: &ClusterConnection,
    kind: &DiscoveredKind,
    name: &TargetName,
) -> CliResult<Why> {
    let path = kind.object_path(&cluster.namespace, name);
    let response = cluster
        .fetch(CliRequest::get(format!("{path}/why")))
        .await?;
    codec::from_value(&response)
        .map_err(|e| CliError::new("cannot decode the server's explanation").with_cause(e))
}

#[cfg(test)]
mod tests {
    use stoa_why::workload::fixtures;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::ambient;

    /// The client can move the time forward, which a test of the server's list cannot.
    async fn check_stuck_objects(client: &kube::Client) {
        let table = r"
            POST | secrets | {metadata: {name: held, finalizers: [example.com/hold]}}
            DELETE | secrets/held | {}
            POST | persistentvolumeclaims | {metadata: {name: data}, spec: {storageClassName: absent, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}";
        for [method, path, body] in fixtures::rows(table) {
            let body = fixtures::read::<serde_json::Value>(body).to_string();
            let request = http::Request::builder()
                .method(method)
                .uri(format!("/api/v1/namespaces/default/{path}"))
                .header("content-type", "application/json");
            client
                .request_text(request.body(body.into_bytes()).unwrap())
                .await
                .unwrap();
        }
        let later = ambient::now() + jiff::SignedDuration::from_mins(2);
        let list = Box::pin(stoa_why::list_problems(client, None, None, later))
            .await
            .unwrap();
        let found = Vec::from_iter(list.items.iter().map(|problem| &problem.why.summary));
        assert_eq!(found, ["Pending: pvc/data", "Terminating: secret/held"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stuck_objects_become_problems() {
        let dir = tempfile::tempdir().unwrap();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let options = stoa_apiserver::Options {
            data_dir: dir.path().to_owned(),
            listen: any_port,
            peer_listen: any_port,
            ..stoa_apiserver::Options::default()
        };
        let (service, handle) = Box::pin(stoa_apiserver::Service::start(options))
            .await
            .unwrap();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(service.run(shutdown.clone()));
        let mut leadership = handle.leadership();
        leadership.wait_for(|now| now.local).await.unwrap();
        let connect = ConnectionFlags {
            kubeconfig: Some(handle.kubeconfig_path()),
            ..ConnectionFlags::default()
        };
        let cluster = connect.cluster().await.unwrap();
        let list = stoa_why::list_problems(cluster.client(), None, None, ambient::now());
        let list = Box::pin(list).await.unwrap();
        assert_eq!(render_problems(&list, None), ["No problems found."]);
        Box::pin(check_stuck_objects(cluster.client())).await;
        shutdown.cancel();
        server.await.unwrap().unwrap();
    }
}
