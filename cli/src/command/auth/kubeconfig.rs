//! `stoa auth kubeconfig`: issues a user's certificate through a CertificateSigningRequest, and prints
//! a kubeconfig with which `stoa` fails over to the other servers.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec,
    CertificateSigningRequestStatus,
};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde::Deserialize;
use serde_json::json;
use stoa_apiserver::pki::{self, CertAndKey, KubeconfigParts};
use stoa_manifests::duration::Span;
use tokio::time::{Instant, sleep};

use crate::cluster::{CliRequest, ClusterConnection, decode, items, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

const REQUESTS_PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CA_PATH: &str = "/api/v1/namespaces/default/configmaps/kube-root-ca.crt";
const MEMBERS_PATH: &str = "/apis/stoa.dev/v1/members";

/// The leader signs at once, unless it is being elected.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Flags of `auth kubeconfig`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the user
    #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    user: String,
    /// A group of the user; may be given twice
    #[arg(long = "group", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    groups: Vec<String>,
    /// Lifetime of the certificate, from 10m to 365d
    #[arg(long, default_value = "365d", value_name = "TIME", value_parser = parse_lifetime_s)]
    duration: i32,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServerAddress {
    api_address: String,
}

fn parse_lifetime_s(text: &str) -> Result<i32, String> {
    let lifetime = text.parse::<Span>().map_err(|error| error.to_string())?;
    if !(Span::from_mins(10)..=Span::from_mins(365 * 24 * 60)).contains(&lifetime) {
        return Err("must be from 10m to 365d".to_owned());
    }
    i32::try_from(lifetime.as_duration().as_secs()).map_err(|error| error.to_string())
}

/// Runs `auth kubeconfig`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    output::make_private()?;
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let (request, key) = pki::user_request(&args.user, &args.groups)
        .map_err(|error| CliError::usage(error.to_string()))?;
    let trusted: ConfigMap = decode(&cluster.fetch(CliRequest::get(CA_PATH)).await?)?;
    let ca = trusted.data.unwrap_or_default().remove("ca.crt");
    let ca = ca.ok_or_else(|| CliError::new("the ConfigMap kube-root-ca.crt has no ca.crt"))?;
    let servers = server_urls(&cluster).await?;

    let certificate = Box::pin(issue(&cluster, request, args.duration)).await?;
    let parts = KubeconfigParts {
        url: cluster.server.trim_end_matches('/'),
        ca: &ca,
        user: &args.user,
        credential: &CertAndKey { certificate, key },
        namespace: &cluster.namespace,
    };
    let text = parts.to_yaml();
    output::raw(
        pki::with_servers(&text, &servers)
            .unwrap_or(text)
            .as_bytes(),
    )
}

/// The caller's own kubeconfig may be older than some servers, so the cluster is asked.
async fn server_urls(cluster: &ClusterConnection) -> CliResult<Vec<String>> {
    match cluster.send(CliRequest::get(MEMBERS_PATH)).await {
        Ok(response) => {
            let mut members: Vec<ServerAddress> = items(response.value);
            members.retain(|member| !member.api_address.is_empty());
            Ok(Vec::from_iter(
                members
                    .iter()
                    .map(|member| format!("https://{}", member.api_address)),
            ))
        }
        Err(error) if error.code() == Some(403) => Ok(cluster.servers.clone()),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

/// Has the request signed, and leaves no object behind. Returns the certificate in PEM.
async fn issue(cluster: &ClusterConnection, pem: String, lifetime_s: i32) -> CliResult<String> {
    let request = CertificateSigningRequest {
        metadata: ObjectMeta {
            generate_name: Some("kubeconfig-".to_owned()),
            ..ObjectMeta::default()
        },
        spec: CertificateSigningRequestSpec {
            request: ByteString(pem.into_bytes()),
            signer_name: "kubernetes.io/kube-apiserver-client".to_owned(),
            usages: Some(vec!["client auth".to_owned()]),
            expiration_seconds: Some(lifetime_s),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let created = cluster
        .write(CliRequest::post(REQUESTS_PATH, &json!(request)))
        .await?;
    let created: CertificateSigningRequest = decode(&created)?;
    let path = format!("{REQUESTS_PATH}/{}", path_segment(&created.name_any()));

    let signed = Box::pin(approve_and_wait(cluster, &path, created)).await;
    if let Err(error) = cluster.send(CliRequest::delete(&path, &json!({}))).await {
        output::warn(&[format!(
            "cannot delete the CertificateSigningRequest: {error}"
        )]);
    }
    signed
}

async fn approve_and_wait(
    cluster: &ClusterConnection,
    path: &str,
    mut request: CertificateSigningRequest,
) -> CliResult<String> {
    let approval = CertificateSigningRequestCondition {
        type_: "Approved".to_owned(),
        status: "True".to_owned(),
        reason: Some("StoaAuthKubeconfig".to_owned()),
        ..CertificateSigningRequestCondition::default()
    };
    request.status = Some(CertificateSigningRequestStatus {
        conditions: Some(vec![approval]),
        certificate: None,
    });
    cluster
        .write(CliRequest::put(format!("{path}/approval"), &json!(request)))
        .await?;

    let deadline = Instant::now() + SIGNING_TIMEOUT;
    while Instant::now() < deadline {
        let current: CertificateSigningRequest =
            decode(&cluster.fetch(CliRequest::get(path)).await?)?;
        let status = current.status.unwrap_or_default();
        if let Some(ByteString(pem)) = status.certificate {
            return Ok(String::from_utf8_lossy(&pem).into_owned());
        }
        let mut conditions = status.conditions.into_iter().flatten();
        if let Some(failure) = conditions.find(|condition| condition.type_ == "Failed") {
            return Err(CliError::new(failure.message.unwrap_or_default()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CliError::new("no server has signed the certificate")
        .hint("`stoa why -A` lists the servers' problems"))
}
