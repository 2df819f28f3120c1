//! One webhook of a configuration. `webhooks` reads the configurations and calls them.

use stoa_objects::webhook::WebhookClientConfig;

use super::expression::Compiled;
use super::matching::AdmissionMatcher;

/// One webhook of a configuration.
#[derive(Debug)]
pub struct AdmissionWebhook {
    /// The configuration's name.
    pub configuration: String,
    /// The configuration's revision.
    pub revision: u64,
    /// The webhook's name.
    pub name: String,
    /// Selects the requests that the webhook is called for.
    pub matcher: AdmissionMatcher,
    /// Its match conditions.
    pub(super) conditions: Vec<Compiled>,
    /// Stoa's resources that need no rule.
    pub(super) exempt: Vec<String>,
    /// True if a failed call allows the request (`failurePolicy: Ignore`).
    pub fails_open: bool,
    /// True if it is called again after a later webhook changed the object.
    pub is_reinvoked: bool,
    /// The call timeout, in seconds.
    pub timeout_s: u64,
    /// How it is reached.
    pub client: WebhookClientConfig,
}
