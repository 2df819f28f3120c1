//! The extension servers that APIServices name, and requests to them as Kubernetes' aggregation layer sends them.

use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderName;
use http::{HeaderValue, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceCondition,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use stoa_objects::user::User;
use stoa_objects::webhook::WebhookService;
use stoa_objects::{keys, object};
use stoa_store::{KvItem, StoreView};
use tokio::time::timeout;

use super::ApiEngine;
use super::webhooks::{CallTls, read_body};
use crate::pki::CaSet;

pub(crate) const USER_HEADER: &str = "X-Remote-User";
pub(crate) const GROUP_HEADER: &str = "X-Remote-Group";
pub(crate) const EXTRA_HEADER_PREFIX: &str = "X-Remote-Extra-";

/// The only condition of an APIService.
pub(crate) const AVAILABLE: &str = "Available";

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A group version that another server serves.
#[derive(Clone, Debug)]
pub(crate) struct ExtensionServer {
    pub(crate) group: String,
    pub(crate) version: String,
    /// Why the leader's last check has failed.
    pub(crate) problem: Option<String>,
    pub(crate) priority: i32,
    service: WebhookService,
    roots: Option<Vec<u8>>,
}

pub(crate) fn availability(service: &APIService) -> Option<&APIServiceCondition> {
    service
        .status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|it| it.type_ == AVAILABLE)
}

pub(crate) fn api_services(view: &StoreView) -> Vec<KvItem> {
    let prefix = keys::resource_prefix(APIService::GROUP, APIService::URL_PATH_SEGMENT);
    view.prefix(&prefix).collect()
}

impl ApiEngine {
    pub(crate) fn extension_servers(&self) -> Vec<ExtensionServer> {
        let all = api_services(&self.store().view())
            .into_iter()
            .filter_map(|item| object::decode_as(&item.value));
        all.filter_map(|service| self.extension_server_of(&service))
            .collect()
    }

    pub(crate) fn extension_server(&self, group: &str, version: &str) -> Option<ExtensionServer> {
        let key = keys::object(
            APIService::GROUP,
            APIService::URL_PATH_SEGMENT,
            None,
            &format!("{version}.{group}"),
        );
        self.extension_server_of(&object::decode_as(&self.store().view().get(&key)?.value)?)
    }

    /// An APIService cannot take over what this server serves itself.
    pub(crate) fn extension_server_of(&self, service: &APIService) -> Option<ExtensionServer> {
        let spec = service.spec.clone()?;
        let group = spec.group?;
        let version = spec.version?;
        let to = spec.service?;
        if self
            .registry()
            .iter()
            .any(|it| it.group == group && it.version == version)
        {
            return None;
        }
        Some(ExtensionServer {
            group,
            version,
            problem: availability(service)
                .filter(|it| it.status == "False")
                .and_then(|it| it.message.clone()),
            priority: spec.version_priority,
            service: WebhookService {
                namespace: to.namespace?,
                name: to.name?,
                port: to.port?,
            },
            roots: (spec.insecure_skip_tls_verify != Some(true))
                .then(|| spec.ca_bundle.unwrap_or_default().0),
        })
    }

    /// Sends a request as `user`. Its URI is a path and a query.
    pub(crate) async fn send_to_extension(
        &self,
        (server, cas): (&ExtensionServer, &CaSet),
        user: &User,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, String> {
        let WebhookService {
            namespace,
            name,
            port,
        } = &server.service;
        let url = format!("https://{name}.{namespace}.svc:{port}{}", request.uri());
        *request.uri_mut() = url
            .parse::<http::Uri>()
            .map_err(|error| error.to_string())?;
        let groups = user
            .groups
            .iter()
            .map(|group| (GROUP_HEADER.to_owned(), group));
        let extra = user.extra.iter().flat_map(|(key, values)| {
            let name = format!(
                "{EXTRA_HEADER_PREFIX}{}",
                utf8_percent_encode(key, NON_ALPHANUMERIC)
            );
            values.iter().map(move |value| (name.clone(), value))
        });
        for (name, value) in [(USER_HEADER.to_owned(), &user.name)]
            .into_iter()
            .chain(groups)
            .chain(extra)
        {
            let header = HeaderName::try_from(name)
                .ok()
                .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            let (name, value) =
                header.ok_or("the user's name or groups cannot be sent in a header")?;
            request.headers_mut().append(name, value);
        }
        let tls = CallTls {
            roots: server.roots.clone(),
            front_proxy_of: Some(cas.key_pem()),
        };
        self.webhooks
            .send(Some(&server.service), &tls, request)
            .await
    }

    /// Reads the resources that an extension server serves.
    pub(crate) async fn discover_extension(
        &self,
        server: &ExtensionServer,
        cas: &CaSet,
    ) -> Result<APIResourceList, String> {
        let path = format!("/apis/{}/{}", server.group, server.version);
        let read = async {
            let request = Request::get(&path)
                .body(Full::default())
                .map_err(|error| error.to_string())?;
            let user = User::new("system:kube-aggregator", stoa_objects::user::MASTERS);
            let body = read_body(
                self.send_to_extension((server, cas), &user, request)
                    .await?,
            )
            .await?;
            stoa_manifests::codec::from_slice(&body).map_err(|error| error.to_string())
        };
        let read = timeout(DISCOVERY_TIMEOUT, Box::pin(read))
            .await
            .unwrap_or_else(|_late| Err("no response in time".to_owned()));
        let WebhookService {
            namespace, name, ..
        } = &server.service;
        read.map_err(|problem| {
            format!("cannot read {path} from the Service {namespace}/{name}: {problem}")
        })
    }
}
