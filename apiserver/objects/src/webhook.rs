//! Parses and validates a webhook's `clientConfig`: its URL and CA bundle.

use http::Uri;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;

use crate::byte_fields;
use crate::status::StatusCause;

const URL_FORMAT_HINT: &str = "; desired format: https://host[/path]";

/// The conversion webhook of a CRD.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversionWebhook {
    /// The webhook's HTTPS URL.
    pub url: String,
    /// PEM certificates of the CAs to trust. If empty, the host's CAs are used.
    pub ca_bundle: Vec<u8>,
}

impl ConversionWebhook {
    /// Returns the webhook in a CRD's spec, or `None` if its conversion strategy is not `Webhook`.
    #[must_use]
    pub fn from_spec(spec: &Value) -> Option<Self> {
        let conversion = spec.get("conversion")?;
        let client = conversion.pointer("/webhook/clientConfig")?;
        (conversion["strategy"] == "Webhook").then(|| Self {
            url: client["url"].as_str().unwrap_or_default().to_owned(),
            ca_bundle: byte_fields::decode(&client["caBundle"]).unwrap_or_default(),
        })
    }
}

/// Validates a `clientConfig`. It must use `url`, because Services have no cluster IPs.
pub fn check_client_config(config: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let url = config.get("url").and_then(Value::as_str);
    let service = config.get("service").filter(|service| !service.is_null());
    match (url, service) {
        (Some(url), None) => check_url(url, &format!("{path}.url"), causes),
        (None, Some(_)) => {
            const TEXT: &str =
                "service references are not supported; set url to the webhook's address";
            causes.push(StatusCause::forbidden(format!("{path}.service"), TEXT));
        }
        (Some(_), Some(_)) | (None, None) => {
            causes.push(StatusCause::required(
                path,
                "exactly one of url or service is required",
            ));
        }
    }
    let bundle = config.get("caBundle");
    if let Some(problem) = bundle.and_then(bundle_problem) {
        causes.push(StatusCause::new(format!("{path}.caBundle"), problem));
    }
}

fn bundle_problem(bundle: &Value) -> Option<String> {
    let wrong = |reason: &str| {
        Some(format!(
            "Invalid value: unable to load root certificates: {reason}"
        ))
    };
    let Ok(pem) = byte_fields::decode(bundle) else {
        return wrong("must be base64 encoded");
    };
    if pem.is_empty() {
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
