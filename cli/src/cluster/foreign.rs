//! Names the context before a write goes to a cluster that is not Stoa, and that nobody has selected.

use std::sync::Arc;

use http::Request;
use kube::client::Body;
use tokio::sync::OnceCell;

use super::ClusterConnection;
use crate::output;

impl ClusterConnection {
    /// Prints a warning before the first write, unless the server is Stoa's.
    pub(crate) fn name_foreign_context(&mut self, context: &str) {
        let warning = format!(
            "warning: using the context {context:?} of {}, which is not a Stoa cluster",
            self.origin
        );
        let client = self.client.0.clone();
        let checked = Arc::new(OnceCell::new());
        let service = tower::service_fn(move |request: Request<Body>| {
            let client = client.clone();
            let checked = checked.clone();
            let warning = warning.clone();
            async move {
                if !request.method().is_safe() {
                    checked.get_or_init(|| check(&client, &warning)).await;
                }
                client.send(request).await
            }
        });
        self.client.0 = kube::Client::new(service, self.namespace.clone());
    }
}

async fn check(client: &kube::Client, warning: &str) {
    let version = client.apiserver_version().await;
    if !version.is_ok_and(|found| found.git_version.contains("+stoa")) {
        output::note(warning);
    }
}
