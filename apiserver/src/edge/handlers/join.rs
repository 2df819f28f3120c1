//! `POST /apis/stoa.dev/v1/join`: exchanges a token and a certificate request for a certificate. A
//! server also becomes a member of the Raft group.

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use http::HeaderMap;
use serde_json::Value;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::names;
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_manifests::wire::{JoinRequest, JoinResponse};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::authorize;
use stoa_registry::data_version::stored_version;
use stoa_registry::read::ReadRevision;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::{KvItem, NewMember, Txn, TxnOp, TxnOutcome};

use crate::edge::auth::join_tokens;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::store_txn::unchanged_guard;
use crate::edge::transport::agent_client::AGENT_NAME;
use crate::edge::transport::response;
use crate::engine::write::WriteRequest;
use crate::pki::{CertSubject, ClusterCa, PkiError};
use crate::{ambient, authn};

/// The length of a host name with a port.
pub(super) const ADDRESS_CHARS_MAX: usize = 260;

/// How many times to retry if the Agent object changes concurrently.
const CLAIM_ATTEMPTS: u32 = 8;

pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    headers: HeaderMap,
    JsonBody(join_request): JsonBody<JoinRequest>,
) -> Result<Response, StatusError> {
    let token = join_tokens::from_headers(&headers);
    let role = JoinRole::parse(&join_request.role)
        .ok_or_else(|| StatusError::bad_request("role: must be `agent` or `server`"))?;
    // Administrators need no token.
    if authn::joiner_role(&info.user).is_some_and(|granted| granted != role) {
        return Err(StatusError::forbidden_text(format!(
            "this token is not valid for role `{}`; use a token for that role",
            join_request.role
        )));
    }
    // Nor does an agent that is renewing: its current certificate authenticates it.
    let renews = |own: &str| role == JoinRole::Agent && join_request.name == own;
    if authorize::agent_name(&info.user).is_some_and(|own| !renews(own)) {
        return Err(StatusError::forbidden_text(
            "an agent may only renew its own certificate; use a join token to request another",
        ));
    }
    if let Some(problem) = names::dns_subdomain(&join_request.name) {
        return Err(StatusError::bad_request(format!("name: {problem}")));
    }
    let response = match role {
        JoinRole::Agent => match token.filter(|token| token.agent.is_some()) {
            Some(token) => Box::pin(join_provisioned(&context, &join_request, token)).await?,
            None => join_agent(&context, &join_request).await?,
        },
        JoinRole::Server => {
            join_tokens::use_once(
                &context.authenticator,
                token,
                &join_request.csr,
                join_server(&context, &join_request),
            )
            .await?
        }
    };
    tracing::info!(
        role = join_request.role,
        name = join_request.name,
        address = join_request.address,
        "joined"
    );
    response::object(200, &response)
}

/// Admits the first host that presents the token of a group's agent.
async fn join_provisioned(
    context: &ApiContext,
    join_request: &JoinRequest,
    token: JoinToken,
) -> Result<JoinResponse, StatusError> {
    let name = token.agent.clone().unwrap_or_default();
    if name != join_request.name {
        return Err(StatusError::forbidden_text(format!(
            "this token admits only the agent {name:?}; start it with --name {name}"
        )));
    }
    let agent = join_tokens::group_agent(&context.authenticator, &name).await?;
    if agent.is_none_or(|agent| agent.metadata.deletion_timestamp.is_some()) {
        return Err(StatusError::forbidden_text(format!(
            "agent {name:?} is no longer wanted by its group; stop this host"
        )));
    }
    let subject = CertSubject::ProvisionedAgent(name);
    let join = issue_to_agent(context, join_request, &subject);
    let joined =
        join_tokens::use_once(&context.authenticator, Some(token), &join_request.csr, join).await;
    if joined.as_ref().is_err_and(|error| error.code() == 403) {
        record_duplicate(context, join_request).await;
    }
    joined
}

/// Records that a second host has used an agent's token, which its group then shows.
async fn record_duplicate(context: &ApiContext, join_request: &JoinRequest) {
    let key = keys::object(GROUP, "agents", None, &join_request.name);
    let address: String = join_request
        .address
        .chars()
        .take(ADDRESS_CHARS_MAX)
        .collect();
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        if let Some(agent) = staged.read(&key) {
            let mut agent = Value::clone(&agent);
            agent["status"]["provisioning"]["duplicate"] = address.as_str().into();
            staged.put(&key, agent);
        }
        Ok(Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    let _is_refused_anyway = Box::pin(context.engine.write(&request, &plan)).await;
}

async fn join_agent(
    context: &ApiContext,
    join_request: &JoinRequest,
) -> Result<JoinResponse, StatusError> {
    let name = join_request.name.clone();
    let subject = match join_tokens::group_agent(&context.authenticator, &name).await? {
        Some(_) => CertSubject::ProvisionedAgent(name),
        None => CertSubject::Agent(name),
    };
    issue_to_agent(context, join_request, &subject).await
}

async fn issue_to_agent(
    context: &ApiContext,
    join_request: &JoinRequest,
    subject: &CertSubject,
) -> Result<JoinResponse, StatusError> {
    let certificate = context
        .cas
        .sign_request(
            &join_request.csr,
            subject,
            &[AGENT_NAME.to_owned()],
            context.cas.clock.issue_time(ambient::now_s())?,
        )
        .map_err(|error| invalid_csr(&error))?;
    let key = ClusterCa::key_of_request(&join_request.csr).map_err(|error| invalid_csr(&error))?;
    claim_name(context, &join_request.name, key.into()).await?;
    Ok(JoinResponse {
        certificate,
        ca: context.cas.certificate_pem(),
        servers: context.servers().await,
        ca_set_id: ca_version(context),
        ..JoinResponse::default()
    })
}

/// Returns an opaque string that changes whenever agents need new certificates or must trust
/// different CAs.
pub(crate) fn ca_version(context: &ApiContext) -> String {
    context.cas.version()
}

/// Records which key owns an agent's name. A token lets a new agent join but cannot replace an
/// active one, which keeps its name until it is Unreachable or deleted.
async fn claim_name(context: &ApiContext, name: &str, key: Bytes) -> Result<(), StatusError> {
    let agent = keys::object(GROUP, "agents", None, name);
    let identity = keys::agent_identity(name);
    for _ in 0..CLAIM_ATTEMPTS {
        context.store().barrier().await?;
        let view = context.store().view();
        let present = view.get(&agent);
        let known = view.get(&identity);
        if known.as_ref().is_some_and(|known| known.value == key) {
            return Ok(());
        }
        if known.is_some() && present.as_ref().is_some_and(is_active) {
            return Err(StatusError::conflict_text(format!(
                "agent \"{name}\" is active with a different key: join under another name, delete \
                 the Agent object if that host is gone, or wait until it becomes Unreachable"
            )));
        }
        let txn = Txn {
            request_id: ambient::seed(),
            stamp_ms: ambient::now_s() * 1000,
            guards: vec![
                unchanged_guard(agent.clone(), present.as_ref()),
                unchanged_guard(identity.clone(), known.as_ref()),
            ],
            ops: vec![TxnOp::Put {
                key: identity.clone(),
                value: key.clone(),
            }],
        };
        match context.store().txn(txn).await? {
            TxnOutcome::Applied { .. } => return Ok(()),
            TxnOutcome::Refused { .. } => {}
        }
    }
    const BUSY: &str = "the Agent object of this name keeps changing: try again";
    Err(StatusError::too_many_requests(BUSY))
}

fn is_active(agent: &KvItem) -> bool {
    let agent = object::decode(agent);
    let phase = agent.pointer("/status/phase").and_then(Value::as_str);
    phase != Some("Unreachable")
}

/// Adds a server. It receives the CA key and issues its own certificates. The certificate returned
/// here only proves that its request was valid.
async fn join_server(
    context: &ApiContext,
    join_request: &JoinRequest,
) -> Result<JoinResponse, StatusError> {
    if join_request.peer_address.is_empty() || join_request.address.is_empty() {
        return Err(StatusError::bad_request(
            "address and peerAddress: required for a server",
        ));
    }
    let supported = join_request.data_version.unwrap_or(DataVersion::BASELINE);
    let needed = stored_version(&context.engine.view(ReadRevision::Latest).await?);
    if supported < needed {
        return Err(StatusError::bad_request(format!(
            "this cluster has data version {needed}, and the server supports up to {supported}: \
             install the release of the other servers"
        )));
    }
    let subject = CertSubject::Server(join_request.name.clone());
    let now_s = context.cas.clock.issue_time(ambient::now_s())?;
    let certificate = context
        .cas
        .sign_request(&join_request.csr, &subject, &[], now_s)
        .map_err(|error| invalid_csr(&error))?;
    let store = context.store();
    let member = NewMember {
        name: join_request.name.clone(),
        peer_addr: join_request.peer_address.clone(),
        api_addr: join_request.address.clone(),
    };
    let node_id = store.add_member(member).await?;
    let members = store.members().await?;
    let others = members
        .iter()
        .filter(|member| member.name != join_request.name);
    Ok(JoinResponse {
        certificate,
        ca: context.cas.certificate_pem(),
        ca_key: context.cas.key_pem(),
        encryption_keys: context.engine.vault().roots().text().to_owned(),
        node_id,
        cluster_id: store.cluster_id().to_string(),
        peers: others.map(|member| member.peer_addr.clone()).collect(),
        servers: context.servers().await,
        ca_set_id: String::new(),
    })
}

fn invalid_csr(error: &PkiError) -> StatusError {
    StatusError::bad_request(format!("csr: {error}"))
}
