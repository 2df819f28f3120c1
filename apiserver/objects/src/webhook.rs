//! Parses and validates a webhook's `clientConfig`: its URL or Service, and its CA bundle.

use http::Uri;
use k8s_openapi::api::admissionregistration::v1::ServiceReference;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::names;

use crate::status::StatusCause;
use crate::{byte_fields, partial, partial_structs};

const URL_FORMAT_HINT: &str = "; desired format: https://host[/path]";

/// The port of a Service that a `clientConfig` means if it names none.
const DEFAULT_PORT: i32 = 443;

/// How a webhook is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookClientConfig {
    /// The HTTPS URL. For a Service its host is `NAME.NAMESPACE.svc`, which the webhook's certificate
    /// must name.
    pub url: String,
    /// The Service whose endpoints get the calls, if any.
    pub service: Option<WebhookService>,
    /// PEM certificates of the CAs to trust. If empty, the host's CAs are used.
    pub ca_bundle: Vec<u8>,
    /// Whether it takes reviews only in the version `v1beta1`, which has the same fields.
    pub is_beta: bool,
}

partial_structs! {
    /// A `clientConfig` before it is validated.
    struct ClientConfigFields<'a> {
        url: Option<&'a str>,
        service: Value,
        ca_bundle: Value,
    }
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookService {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// The number of the port.
    pub port: i32,
}

impl WebhookClientConfig {
    /// Returns a review of the version `v1` as this webhook takes it.
    #[must_use]
    pub fn request(&self, mut review: Value) -> Value {
        if self.is_beta {
            review["apiVersion"] =
                format!("{}beta1", review["apiVersion"].as_str().unwrap_or_default()).into();
        }
        review
    }

    /// Returns the response to that request in the version `v1`. One of `v1beta1` need not repeat the kind or
    /// the uid, nor name its `patchType`.
    #[must_use]
    pub fn response(&self, request: &Value, body: Vec<u8>) -> Vec<u8> {
        let review = self
            .is_beta
            .then(|| codec::from_slice::<Value>(&body).ok())
            .flatten();
        let Some(mut review) = review.filter(|it| it["response"].is_object()) else {
            return body;
        };
        review["apiVersion"] = request["apiVersion"]
            .as_str()
            .unwrap_or_default()
            .trim_end_matches("beta1")
            .into();
        review["kind"] = request["kind"].clone();
        review["response"]["uid"] = request["request"]["uid"].clone();
        if review["response"]["patch"].is_string() {
            review["response"]["patchType"] = "JSONPatch".into();
        }
        review.to_string().into()
    }

    /// Parses a valid `clientConfig`. `has_v1` is whether the webhook lists that version of reviews.
    #[must_use]
    pub fn parse(config: &Value, has_v1: bool) -> Self {
        let is_beta = !has_v1;
        let config: ClientConfigFields<'_> = partial::read(config);
        let ca_bundle = byte_fields::decode(&config.ca_bundle).unwrap_or_default();
        let Ok(reference) = codec::from_value::<ServiceReference>(&config.service) else {
            return Self {
                url: config.url.unwrap_or_default().to_owned(),
                service: None,
                ca_bundle,
                is_beta,
            };
        };
        let namespace = reference.namespace;
        let name = reference.name;
        let port = reference.port.unwrap_or(DEFAULT_PORT);
        let path = reference.path.unwrap_or_default();
        Self {
            url: format!("https://{name}.{namespace}.svc:{port}{path}"),
            service: Some(WebhookService {
                namespace,
                name,
                port,
            }),
            ca_bundle,
            is_beta,
        }
    }
}

/// Fills in the port of the Service that a `clientConfig` names.
pub fn default_port(config: Option<&mut Value>) {
    let service = config.and_then(|config| config.get_mut("service"));
    if let Some(service) = service.filter(|own| own.is_object() && own["port"].is_null()) {
        service["port"] = DEFAULT_PORT.into();
    }
}

/// Validates a `clientConfig`.
pub fn check_client_config(config: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let config: ClientConfigFields<'_> = partial::read(config);
    let service = Some(&config.service).filter(|service| !service.is_null());
    match (config.url, service) {
        (Some(url), None) => check_url(url, &format!("{path}.url"), causes),
        (None, Some(service)) => check_service(service, &format!("{path}.service"), causes),
        (Some(_), Some(_)) | (None, None) => {
            causes.push(StatusCause::required(
                path,
                "exactly one of url or service is required",
            ));
        }
    }
    if let Some(problem) = bundle_problem(&config.ca_bundle) {
        causes.push(StatusCause::invalid_because(
            format!("{path}.caBundle"),
            problem,
        ));
    }
}

fn check_service(service: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let reference = match codec::from_value::<ServiceReference>(service) {
        Ok(reference) => reference,
        Err(error) => return causes.push(StatusCause::invalid(path, service, &error.to_string())),
    };
    let mut check = |field: &str, problem: Option<String>| {
        let cause =
            |text: String| StatusCause::invalid(format!("{path}.{field}"), &service[field], &text);
        causes.extend(problem.map(cause));
    };
    check("name", names::dns_label(&reference.name));
    check("namespace", names::dns_label(&reference.namespace));
    let is_port = reference
        .port
        .is_none_or(|port| (1..=65_535).contains(&port));
    check(
        "port",
        (!is_port).then(|| "must be between 1 and 65535, inclusive".to_owned()),
    );
    check(
        "path",
        path_problem(reference.path.as_deref().unwrap_or_default()),
    );
}

fn path_problem(path: &str) -> Option<String> {
    let path = path.strip_suffix('/').unwrap_or(path);
    let mut segments = path.split('/');
    match segments.next() {
        Some("") => segments.find_map(names::dns_subdomain),
        Some(_) | None => Some("must start with a '/'".to_owned()),
    }
}

fn bundle_problem(bundle: &Value) -> Option<String> {
    let wrong = |reason: &str| Some(format!("unable to load root certificates: {reason}"));
    let Ok(pem) = byte_fields::decode(bundle) else {
        return wrong("must be base64 encoded");
    };
    // Manifests have a newline as a placeholder, until a controller writes the certificate.
    if pem.trim_ascii().is_empty() {
        return None;
    }
    match CertificateDer::pem_slice_iter(&pem).next() {
        Some(Ok(_)) => None,
        Some(Err(error)) => wrong(&error.to_string()),
        None => wrong("data does not contain any valid RSA or ECDSA certificates"),
    }
}

fn check_url(url: &str, path: &str, causes: &mut Vec<StatusCause>) {
    let mut wrong =
        |value: &str, text: &str| causes.push(StatusCause::invalid(path, &value.into(), text));
    let parsed: Uri = match url.parse() {
        Ok(parsed) => parsed,
        Err(error) => {
            let text = format!("url must be a valid URL: {error}{URL_FORMAT_HINT}");
            return causes.push(StatusCause::required(path, &text));
        }
    };
    let scheme = parsed.scheme_str().unwrap_or_default();
    if scheme != "https" {
        wrong(
            scheme,
            &format!("'https' is the only allowed URL scheme{URL_FORMAT_HINT}"),
        );
    }
    if parsed.host().unwrap_or_default().is_empty() {
        wrong("", &format!("host must be provided{URL_FORMAT_HINT}"));
    }
    let host_part = parsed
        .authority()
        .map_or("", |host_part| host_part.as_str());
    if let Some((user, _)) = host_part.rsplit_once('@') {
        wrong(user, "user information is not permitted in the URL");
    }
    if let Some((_, fragment)) = url.split_once('#') {
        wrong(fragment, "fragments are not permitted in the URL");
    }
    if let Some(query) = parsed.query() {
        wrong(query, "query parameters are not permitted in the URL");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_beta_webhook_need_not_repeat_the_uid() {
        let beta = WebhookClientConfig::parse(&serde_json::json!({"url": "https://a"}), false);
        let request = beta.request(
            serde_json::json!({"apiVersion": "a.io/v1", "kind": "Review", "request": {"uid": "u"}}),
        );
        assert_eq!(request["apiVersion"], "a.io/v1beta1");
        let response = beta.response(&request, br#"{"response": {"patch": "W10="}}"#.to_vec());
        let expected = serde_json::json!({"apiVersion": "a.io/v1", "kind": "Review", "response": {"uid": "u", "patch": "W10=", "patchType": "JSONPatch"}});
        assert_eq!(codec::from_slice::<Value>(&response).unwrap(), expected);
    }
}
