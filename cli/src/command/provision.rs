//! `stoa provision`: starts and stops the hosts of an AgentGroup.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::decode::parse_value;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentGroup;
use stoa_provisioner::edge::{HostProvider, Lender, ProvisionOptions};

use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::runtime::{self, Logging};

/// Flags of `provision`.
#[derive(Debug, clap::Args)]
#[command(
    group(clap::ArgGroup::new("provider").required(true).args(["start", "lender"])),
    after_help = "The commands run in /bin/sh, with STOA_NAME and STOA_AGENT_GROUP in their environment. \
        The start command also gets STOA_TOKEN, STOA_SERVER and STOA_RESOURCES, which `stoa agent` reads."
)]
pub(crate) struct Args {
    /// The AgentGroup
    group: String,
    /// Command that starts a host, on which `stoa agent` then runs; it runs once for each name
    #[arg(long, value_name = "COMMAND", requires = "stop", value_parser = parse_command)]
    start: Option<String>,
    /// Command that stops a host; it must also succeed if there is none of that name
    #[arg(long, value_name = "COMMAND", conflicts_with = "lender", value_parser = parse_command)]
    stop: Option<String>,
    /// Command that prints the state of a host: `running`, `gone`, or `ending TIME` in RFC 3339
    #[arg(long, value_name = "COMMAND", conflicts_with = "lender", value_parser = parse_command)]
    status: Option<String>,
    /// Time between two runs of the status command for a host
    #[arg(long, default_value = "10s", value_name = "TIME", requires = "status", value_parser = parse_interval)]
    status_interval: Span,
    /// Kubeconfig of another Stoa or Kubernetes cluster; the agents run as Pods in its namespace
    #[arg(long, value_name = "KUBECONFIG")]
    lender: Option<PathBuf>,
    /// Image of those Pods, with `stoa` in its PATH [default: none; a process of a Stoa lender]
    #[arg(long, value_name = "IMAGE", conflicts_with = "start")]
    image: Option<String>,
    /// Manifest of a Pod that those Pods are based on, e.g. for their pool; its first container is
    /// the agent
    #[arg(long, value_name = "FILE", conflicts_with = "start")]
    pod_template: Option<PathBuf>,
    /// URLs at which the hosts reach this cluster [default: those that this command uses]
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = parse_url)]
    agent_server: Vec<String>,
    /// The most commands of each kind that run at one time
    #[arg(long, default_value = "16", value_name = "N")]
    parallel: NonZeroUsize,
    /// How long an attempt to stop a host may take; it is then repeated
    #[arg(long, default_value = "5m", value_name = "TIME")]
    stop_timeout: Span,
    #[command(flatten)]
    connect: ConnectionFlags,
    #[command(flatten)]
    logging: Logging,
}

/// An empty command is usually an unset variable, and would succeed without stopping anything.
fn parse_command(text: &str) -> Result<String, &'static str> {
    Some(text.to_owned())
        .filter(|text| !text.trim().is_empty())
        .ok_or("the command is empty")
}

fn parse_interval(text: &str) -> Result<Span, String> {
    let span = text.parse::<Span>().map_err(|error| error.to_string())?;
    Some(span)
        .filter(|span| span.ms() >= 1_000)
        .ok_or_else(|| "must be at least 1s".to_owned())
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .parse::<http::Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"));
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected a URL such as https://10.0.0.1:7443")
}

/// Runs until it receives a shutdown signal, or until the group is deleted.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    args.logging.start()?;
    let home = args.connect.clone().or(outer).cluster().await?;
    let path = format!(
        "/apis/stoa.dev/v1/agentgroups/{}",
        path_segment(&args.group)
    );
    let group: AgentGroup = codec::from_value(&home.fetch(CliRequest::get(path)).await?)
        .map_err(|e| CliError::new("cannot read the AgentGroup").with_cause(e))?;
    check_permission(&home).await?;
    let provider = match (&args.lender, args.start.clone().zip(args.stop.clone())) {
        (Some(kubeconfig), _) => lender(&args, kubeconfig, &group).await?,
        (None, commands) => {
            let (start, stop) = commands.unwrap_or_default();
            HostProvider::Commands {
                start,
                stop,
                status: args.status.clone(),
            }
        }
    };
    let options = ProvisionOptions {
        host_name: rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
        servers: if args.agent_server.is_empty() {
            home.servers.clone()
        } else {
            args.agent_server
        },
        provider,
        parallel: args.parallel.get(),
        stop_timeout: args.stop_timeout.as_duration(),
        status_interval_ms: args.status_interval.ms(),
    };
    let is_loopback = |url: &String| {
        ["//127.", "//localhost", "//[::1]"]
            .iter()
            .any(|host| url.contains(host))
    };
    if args.lender.is_some() && options.servers.iter().all(is_loopback) {
        tracing::warn!(
            "the servers' address is loopback, which only Pods in this host's network reach; for others, set --agent-server"
        );
    }
    let shutdown = runtime::shutdown_token(false)?;
    Box::pin(stoa_provisioner::edge::run(
        home.client(),
        &group,
        options,
        &shutdown,
    ))
    .await;
    Ok(())
}

async fn check_permission(home: &ClusterConnection) -> CliResult {
    let attributes = json!({"verb": "create", "group": "stoa.dev", "resource": "agents", "subresource": "token"});
    let review = json!({"spec": {"resourceAttributes": attributes}});
    let review = home
        .fetch(CliRequest::post(
            "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
            &review,
        ))
        .await?;
    if review["status"]["allowed"] == true {
        Ok(())
    } else {
        Err(CliError::new("this user may not start agents")
            .hint("bind the ClusterRole stoa:provisioner to it"))
    }
}

/// Does not contact the lender: while it is unreachable, the group shows that.
async fn lender(args: &Args, kubeconfig: &Path, group: &AgentGroup) -> CliResult<HostProvider> {
    if !group.spec.borrowed {
        let text = format!(
            "--lender needs a group with `borrowed: true`, and {} has none",
            args.group
        );
        return Err(CliError::usage(text)
            .hint("only work that opts in may run in another cluster; create such a group"));
    }
    let flags = ConnectionFlags {
        kubeconfig: Some(kubeconfig.to_owned()),
        ..ConnectionFlags::default()
    };
    let lender = flags.cluster().await?;
    let read = |file: &Path| {
        read_pod(file)
            .map_err(|why| CliError::usage(format!("--pod-template {}: {why}", file.display())))
    };
    let given = args.pod_template.as_deref().map(read).transpose()?;
    let namespace = given
        .as_ref()
        .and_then(|pod| pod.metadata.namespace.clone());
    let template = stoa_provisioner::agent_pod_template(given, args.image.clone());
    let namespace = namespace.as_ref().unwrap_or(&lender.namespace);
    Ok(HostProvider::Lender(Box::new(Lender::new(
        lender.client(),
        namespace,
        template,
    ))))
}

fn read_pod(file: &Path) -> Result<Pod, String> {
    let text = std::fs::read(file).map_err(|e| e.to_string())?;
    let given = &parse_value(&text).map_err(|problem| problem.to_string())?;
    if given["kind"] != "Pod" {
        return Err("it must contain one Pod".to_owned());
    }
    let pod = codec::from_value_with_path(given).map_err(|e| e.to_string())?;
    match unknown_field(given, &json!(pod)) {
        Some(path) => Err(format!("unknown field {}", path.trim_start_matches('.'))),
        None => Ok(pod),
    }
}

/// Returns the path of a field that decoding has dropped.
fn unknown_field(given: &Value, kept: &Value) -> Option<String> {
    let fields = given
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (format!(".{name}"), value, &kept[name]));
    let items = given
        .as_array()
        .into_iter()
        .flatten()
        .enumerate()
        .map(|(at, value)| (format!("[{at}]"), value, &kept[at]));
    fields.chain(items).find_map(|(path, given, kept)| {
        if kept.is_null() {
            (!given.is_null()).then_some(path)
        } else {
            Some(path + &unknown_field(given, kept)?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_template_needs_no_name_and_has_no_unknown_field() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |spec: &str| {
            std::fs::write(
                &file,
                format!("{{apiVersion: v1, kind: Pod, spec: {spec}}}"),
            )
            .unwrap();
            read_pod(file.path()).map(drop)
        };
        assert_eq!(read("{nodeSelector: {a: b}}"), Ok(()));
        let expected = "unknown field spec.containers[0].imag".to_owned();
        assert_eq!(read("{containers: [{name: c, imag: x}]}"), Err(expected));
    }
}
