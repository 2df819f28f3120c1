//! The facts about one request that accumulate while it is served.

use std::net::SocketAddrV4;
use std::sync::Arc;

use http::HeaderMap;
use stoa_manifests::ingress::EditedMessage;

use crate::ingress::headers;
use crate::ingress::host_settings::VirtualHostSettings;
use crate::ingress::request::ClientRequest;
use crate::ingress::rules::IngressPathRule;

/// What has been learnt about a request, for its response, the log and the metrics.
#[derive(Default)]
pub(super) struct RequestProgress {
    pub(super) request: Option<ClientRequest>,
    pub(super) rule: Option<Arc<IngressPathRule>>,
    pub(super) endpoint: Option<SocketAddrV4>,
    pub(super) host: Option<Arc<VirtualHostSettings>>,
}

impl RequestProgress {
    /// Applies the snippets of the host, and then that of the rule.
    pub(super) fn edit_response(&self, kinds: &[EditedMessage], response: &mut HeaderMap) {
        if let Some(host) = &self.host
            && let Some(rule) = &self.rule
            && let Some(request) = &self.request
        {
            let edits = host
                .headers
                .iter()
                .chain(&rule.origin.settings.path_headers);
            headers::edit(response, kinds, edits, rule, request);
        }
    }
}
