//! Reports a `--join` or `--initial-cluster` that describes another cluster than the stored one.
//!
//! The data always wins, and the server keeps serving it: it may be the only copy. The check runs
//! after the start, so an unreachable address delays nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use http::{Request, header};
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::ServerName;
use serde::Deserialize;
use stoa_client::edge::dialler;
use stoa_client::edge::join::server_host_port;
use stoa_manifests::codec;
use stoa_store::{NodeId, RaftMember, ReplicatedStore};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::ServerBootstrap;

/// The interval between checks, and the timeout of each.
const INTERVAL: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Compares a server's options with its stored cluster.
#[derive(Debug)]
pub(super) struct ClusterMismatchCheck {
    bootstrap: ServerBootstrap,
    tls: Arc<ClientConfig>,
}

#[derive(Deserialize)]
struct JoinTargetMembers {
    items: Vec<JoinTargetMember>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinTargetMember {
    id: NodeId,
    peer_address: String,
}

impl ClusterMismatchCheck {
    pub(super) fn new(bootstrap: ServerBootstrap, tls: ClientConfig) -> Self {
        let tls = Arc::new(tls);
        Self { bootstrap, tls }
    }

    /// Checks until the options and the data are seen to agree.
    pub(super) async fn run(self, store: ReplicatedStore) {
        while let Ok(members) = store.members().await {
            let outdated = self
                .with_outdated_address(&members, store.status().id)
                .await;
            // Behind NAT a server may not reach its own address, although the others do.
            if let Some(own) = outdated.filter(|own| own.is_behind) {
                tracing::error!(
                    "this server gets no log: --initial-cluster gives its address as {}, where it does not \
                     respond. If it has moved, update or remove that option, and restart it",
                    own.peer_addr
                );
            }
            match Box::pin(self.mismatch(&members, store.founder_names())).await {
                Ok(None) if outdated.is_some() => {}
                Ok(None) => return store.report_cluster_mismatch(false),
                Ok(Some(mismatch)) => {
                    store.report_cluster_mismatch(true);
                    tracing::error!(
                        "{mismatch}. The option is ignored, because this server's data already \
                         belongs to a cluster. To keep that cluster, remove the option. To give it \
                         up, stop this server, move its data directory away, and start it again"
                    );
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot compare the options with the cluster")
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns this member if the address that it has taken from `--initial-cluster` accepts no connection.
    async fn with_outdated_address<'a>(
        &self,
        members: &'a [RaftMember],
        id: NodeId,
    ) -> Option<&'a RaftMember> {
        let ServerBootstrap::Initial(listed) = &self.bootstrap else {
            return None;
        };
        let own = members.iter().find(|it| it.id == id)?;
        // After a move, the option is right and the stored address is outdated.
        if !listed.contains(&(own.name.clone(), own.peer_addr.clone())) {
            return None;
        }
        let connected = timeout(INTERVAL, TcpStream::connect(&own.peer_addr)).await;
        (!matches!(connected, Ok(Ok(_)))).then_some(own)
    }

    async fn mismatch(
        &self,
        members: &[RaftMember],
        founders: &[String],
    ) -> io::Result<Option<String>> {
        if members.is_empty() {
            return Err(io::Error::other("this server knows no members yet"));
        }
        Ok(match &self.bootstrap {
            ServerBootstrap::Standalone => None,
            ServerBootstrap::Initial(listed) => {
                let members: Vec<_> = members.iter().map(|it| it.name.clone()).collect();
                let listed: Vec<_> = listed.iter().map(|(name, _)| name.clone()).collect();
                foreign_names(&listed, founders, &members).map(|names| {
                    format!(
                        "--initial-cluster lists {names}, but the members are {}",
                        members.join(", ")
                    )
                })
            }
            ServerBootstrap::Join { url, .. } => {
                let is_own = timeout(INTERVAL, self.is_own_cluster(url, members)).await??;
                (!is_own).then(|| format!("--join {url} leads to another cluster"))
            }
        })
    }

    /// The token cannot decide this: it still names the old CA after a rotation, and two clusters
    /// may share a CA.
    async fn is_own_cluster(&self, url: &str, members: &[RaftMember]) -> io::Result<bool> {
        let address = server_host_port(url);
        if members
            .iter()
            .any(|it| it.reachable && it.api_addr == address)
        {
            return Ok(true);
        }
        let tcp = TcpStream::connect(&address).await?;
        let name = ServerName::try_from(stoa_store::PEER_SERVER_NAME).map_err(io::Error::other)?;
        let stream = match TlsConnector::from(Arc::clone(&self.tls))
            .connect(name, tcp)
            .await
        {
            Err(error) if has_foreign_ca(&error) => return Ok(false),
            connected => connected?,
        };
        let request = Request::get("/apis/stoa.dev/v1/members").header(header::HOST, address);
        let request = request.body(Body::empty()).map_err(io::Error::other)?;
        let response = dialler::send(Box::new(stream), request)
            .await
            .map_err(io::Error::other)?;
        let body = to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await;
        let theirs: JoinTargetMembers = codec::from_slice(&body.map_err(io::Error::other)?)?;
        let is_shared = |it: &JoinTargetMember| {
            members
                .iter()
                .any(|own| own.id == it.id && own.peer_addr == it.peer_address)
        };
        Ok(theirs.items.iter().any(is_shared))
    }
}

fn has_foreign_ca(error: &io::Error) -> bool {
    use CertificateError::{BadSignature, UnknownIssuer};
    let cause = error.get_ref().and_then(|it| it.downcast_ref());
    matches!(
        cause,
        Some(rustls::Error::InvalidCertificate(
            UnknownIssuer | BadSignature
        ))
    )
}

/// Returns the listed names that neither founded the cluster nor belong to it, if there are any.
fn foreign_names(listed: &[String], founders: &[String], members: &[String]) -> Option<String> {
    let mut foreign = listed.to_vec();
    foreign.retain(|name| !founders.contains(name) && !members.contains(name));
    // A server that joined later does not know the founders, and some may have been removed. One
    // familiar name besides its own is enough for it.
    let may_be_founders = founders.is_empty() && foreign.len() + 1 < listed.len();
    (!foreign.is_empty() && !may_be_founders).then(|| foreign.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_initial_cluster_stays_valid_when_members_change() {
        let names = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
        for (listed, founders, members, expected) in [
            ("abc", "abc", "ade", None),
            ("abc", "a", "abc", None),
            ("abc", "", "abd", None),
            ("abc", "a", "a", Some("b, c")),
            ("abcd", "abc", "abc", Some("d")),
            ("abc", "", "axy", Some("b, c")),
        ] {
            let found = foreign_names(&names(listed), &names(founders), &names(members));
            assert_eq!(found.as_deref(), expected, "{listed} {founders} {members}");
        }
    }
}
