//! `POST …/agents/NAME/ingresssecrets` gives an agent the certificates and passwords that the Ingresses of the
//! built-in class or their parameters name, and no other Secret or key.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::response::Response;
use k8s_openapi::api::networking::v1::Ingress;
use stoa_manifests::codec;
use stoa_manifests::ingress::{BasicAuth, ClientCertificateAuth};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::ingress_parameters::IngressParameters;
use stoa_manifests::wire::{
    INGRESS_SECRETS_MAX, IngressSecretRef, IngressSecretResult, IngressSecretsRequest,
    IngressSecretsResponse, config_key, is_builtin_ingress,
};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::authorize::{agent_name, is_superuser};
use stoa_registry::vault::Vault;
use stoa_store::StoreView;

use super::agent_config;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};

/// A longer value is left out, which bounds the response. Real chains have a few kilobytes.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Handles an agent's request.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    body: Result<JsonBody<IngressSecretsRequest>, StatusError>,
) -> Result<Response, StatusError> {
    agent_config::refuse_borrowed(&context, &agent)?;
    // The response contains private keys, so no role can grant anyone else access to it.
    if agent_name(&info.user) != Some(agent.as_str()) && !is_superuser(&info.user) {
        let text = format!("only agent \"{agent}\" may read the Secrets of Ingresses here");
        return Err(StatusError::forbidden_text(text));
    }
    let JsonBody(body) = body?;
    if body.secrets.len() > INGRESS_SECRETS_MAX {
        let text = format!("secrets: at most {INGRESS_SECRETS_MAX} in one request");
        return Err(StatusError::bad_request(text));
    }
    context.store().barrier().await?;
    let view = context.store().view();
    let vault = context.engine.vault();
    let mut secrets = Vec::new();
    let mut read = BTreeMap::new();
    for wanted in &body.secrets {
        let result = lookup(&view, vault, wanted);
        if let IngressSecretResult::Changed { data, .. } = &result {
            let name = config_key("secrets", &wanted.namespace, &wanted.secret);
            read.insert(name, data.clone());
        }
        secrets.push(result);
    }
    agent_config::audit_reads(info.audit, &read);
    agent_config::unaudited_response(&IngressSecretsResponse { secrets })
}

fn lookup(view: &StoreView, vault: &Vault, wanted: &IngressSecretRef) -> IngressSecretResult {
    let of_ingress = used_keys(view, wanted);
    let is_default = wanted.ingress.is_empty() && is_default_certificate(view, wanted);
    if of_ingress.is_none() && !is_default {
        return IngressSecretResult::NotNamed;
    }
    let is_used = |key: &str| match &of_ingress {
        Some(is_used) => is_used(key),
        None => matches!(key, "tls.crt" | "tls.key"),
    };
    let key = keys::object("", "secrets", Some(&wanted.namespace), &wanted.secret);
    let version = view.revision_of(&key).unwrap_or_default().to_string();
    let Some(item) = view.get(&key) else {
        return IngressSecretResult::Missing;
    };
    if version == wanted.seen {
        return IngressSecretResult::Unchanged;
    }
    let mut data = agent_config::config_data("secrets", &object::decode(&vault.open(item)));
    // Without its revocation list, a CA would admit more clients. An empty list is invalid.
    if let Some(list) = data.bytes.get_mut("ca.crl")
        && list.0.len() > VALUE_BYTES_MAX
    {
        list.0.clear();
    }
    data.bytes
        .retain(|name, value| is_used(name) && value.0.len() <= VALUE_BYTES_MAX);
    IngressSecretResult::Changed { version, data }
}

fn is_default_certificate(view: &StoreView, wanted: &IngressSecretRef) -> bool {
    let prefix = keys::resource_prefix(GROUP, "ingressparameters");
    let all = view
        .prefix(&prefix)
        .filter_map(|item| object::decode_as::<IngressParameters>(&item.value));
    let mut named = all.filter_map(|parameters| parameters.spec.default_certificate);
    named.any(|secret| secret.namespace == wanted.namespace && secret.name == wanted.secret)
}

/// Returns which of the Secret's keys the Ingress uses, or `None` if it does not name the Secret.
fn used_keys(view: &StoreView, wanted: &IngressSecretRef) -> Option<impl Fn(&str) -> bool + use<>> {
    let namespace = Some(wanted.namespace.as_str());
    let key = keys::object("networking.k8s.io", "ingresses", namespace, &wanted.ingress);
    let stored = view.get(&key).map(|item| object::decode(&item));
    let ingress = stored.and_then(|value| codec::from_value::<Ingress>(&value).ok());
    // Comparing the namespace also rules out a key that was composed differently.
    let ingress = ingress.filter(|one| one.metadata.namespace.as_deref() == namespace);
    let ingress = ingress.filter(is_builtin_ingress)?;
    let basic = BasicAuth::of(&ingress.metadata).filter(|auth| auth.secret == wanted.secret);
    let is_ca = ClientCertificateAuth::of(&ingress.metadata)
        .is_some_and(|auth| auth.secret == wanted.secret);
    let mut tls = ingress.spec?.tls.into_iter().flatten();
    let is_certificate = tls.any(|tls| tls.secret_name.as_ref() == Some(&wanted.secret));
    (is_certificate || is_ca || basic.is_some()).then_some(move |key: &str| {
        is_certificate && matches!(key, "tls.crt" | "tls.key")
            || is_ca && matches!(key, "ca.crt" | "ca.crl")
            || basic
                .as_ref()
                .is_some_and(|auth| auth.is_map || key == "auth")
    })
}
