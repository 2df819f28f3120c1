//! The ways to a cluster that a kubeconfig has: its further servers, and its proxy.

use http::Uri;
use kube::config::Kubeconfig;

/// The extension of a cluster that lists all its servers. kubectl uses one server and ignores
/// extensions; `stoa` fails over to the next server when one is unreachable.
pub const SERVERS_EXTENSION: &str = "stoa.dev/servers";

/// Placeholder proxy URL. Without one, kube reads the proxy environment variables by its own rules.
const PLACEHOLDER_PROXY: &str = "http://none";

/// Returns the name of the context's cluster.
fn cluster_name<'a>(kubeconfig: &'a Kubeconfig, context: Option<&str>) -> Option<&'a str> {
    let context = context.or(kubeconfig.current_context.as_deref())?;
    let mut contexts = kubeconfig.contexts.iter();
    let context = contexts.find(|named| named.name == context)?;
    Some(&context.context.as_ref()?.cluster)
}

/// Returns all server URLs of the context's cluster. They are stored in a kubeconfig extension,
/// which kubectl preserves.
#[must_use]
pub fn servers(kubeconfig: &Kubeconfig, context: Option<&str>) -> Vec<String> {
    let extension = || {
        let name = cluster_name(kubeconfig, context)?;
        let mut clusters = kubeconfig.clusters.iter();
        let cluster = clusters
            .find(|named| named.name == name)?
            .cluster
            .as_ref()?;
        let mut extensions = cluster.extensions.iter().flatten();
        let found = extensions.find(|named| named.name == SERVERS_EXTENSION)?;
        found.extension.get("servers")?.as_array()
    };
    let urls = extension().into_iter().flatten();
    urls.filter_map(|url| url.as_str().map(str::to_owned))
        .collect()
}

/// Returns the servers in the order to try.
#[must_use]
pub fn with_alternates(primary: &Uri, known: &[String]) -> Vec<Uri> {
    // Ignore invalid alternates: the kubeconfig may come from anywhere, and its main server is
    // enough.
    let others = known.iter().filter_map(|url| url.parse::<Uri>().ok());
    let others = others.filter(|url| url != primary && url.scheme() == primary.scheme());
    std::iter::once(primary.clone()).chain(others).collect()
}

/// Removes and returns the `proxy-url` of the context's cluster.
pub fn take_proxy(kubeconfig: &mut Kubeconfig, context: Option<&str>) -> Option<String> {
    let cluster = cluster_name(kubeconfig, context)?.to_owned();
    let mut clusters = kubeconfig.clusters.iter_mut();
    let cluster = clusters.find(|named| named.name == cluster)?;
    let url = cluster
        .cluster
        .as_mut()?
        .proxy_url
        .replace(PLACEHOLDER_PROXY.to_owned());
    url.filter(|url| !url.is_empty())
}
