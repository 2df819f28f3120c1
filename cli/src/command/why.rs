//! `stoa why`: prints the subresource `why` of each object.

use manifests::codec;
use why::Why;

use crate::cluster::{CliRequest, ClusterConnection};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::{ambient, output, target};

/// Flags of `why`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND/NAME..., e.g. task/count-words
    #[arg(required = true, value_name = "KIND/NAME")]
    words: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `why`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    for (kind, name) in target::parse_named(&kinds, &args.words)? {
        let why = explain(&cluster, &kind, &name).await?;
        output::line(&why.summary)?;
        for line in &why.lines {
            output::line(&format!("  {line}"))?;
        }
    }
    Ok(())
}

async fn explain(cluster: &ClusterConnection, kind: &DiscoveredKind, name: &str) -> CliResult<Why> {
    let path = kind.object_path(&cluster.namespace, name);
    match cluster.send(CliRequest::get(format!("{path}/why"))).await {
        Ok(response) => codec::from_value(&response.value)
            .map_err(|e| CliError::new("cannot decode the server's explanation").with_cause(e)),
        // An older server rejects the subresource with one of these codes. If it is the object that
        // is missing or forbidden, the next request fails in the same way.
        Err(error) if matches!(error.code(), Some(403..=405)) => {
            let singular = Some(kind.singular.as_str());
            let why = why::explain_object(cluster.client(), &path, singular, ambient::now());
            Box::pin(why).await.map_err(|e| cluster.to_cli_error(e))
        }
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::exit::CliExitCode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_without_the_subresource_is_explained_by_the_client() {
        let dir = tempfile::tempdir().unwrap();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let options = apiserver::Options {
            data_dir: dir.path().to_owned(),
            listen: any_port,
            peer_listen: any_port,
            explanations: None,
            ..apiserver::Options::default()
        };
        let (service, handle) = Box::pin(apiserver::Service::start(options)).await.unwrap();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(service.run(shutdown.clone()));
        let mut leadership = handle.leadership();
        leadership.wait_for(|now| now.local).await.unwrap();
        let connect = ConnectionFlags {
            kubeconfig: Some(handle.kubeconfig_path()),
            ..ConnectionFlags::default()
        };
        let (cluster, kinds) = (connect.cluster().await.unwrap(), Kinds::built_in());
        let kind = kinds.resolve("namespace").unwrap();
        let why = explain(&cluster, kind, "default").await.unwrap();
        assert_eq!(why.summary, "namespace/default is Active");
        let missing = explain(&cluster, kind, "none").await.unwrap_err();
        assert_eq!(missing.code(), CliExitCode::NotFound);
        shutdown.cancel();
        server.await.unwrap().unwrap();
    }
}
