//! `IngressClasses`: the parameters of each class that the agents serve.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::IngressClass;
use stoa_client::ListWatchUpdate;
use stoa_client::reflector::{Reflector, WatchedKey};
use stoa_manifests::kinds::ingress_parameters::{
    IngressParameters, IngressParametersSpec, parameters_name,
};

/// The class of an Ingress that names none.
pub(crate) const DEFAULT_CLASS: &str = "stoa";

pub(crate) type ParametersByClass = BTreeMap<String, IngressParametersSpec>;

#[derive(Debug, Default)]
pub(crate) struct IngressClasses {
    /// The name of each class's parameters.
    classes: Reflector<String>,
    parameters: Reflector<IngressParametersSpec>,
    /// `None` until both lists are complete, unless the agent's last run has left it.
    joined: Option<ParametersByClass>,
}

impl IngressClasses {
    pub(crate) fn apply_class(&mut self, update: &ListWatchUpdate<IngressClass>) {
        self.classes
            .apply(update, |class| parameters_name(class).map(str::to_owned));
        self.join();
    }

    pub(crate) fn apply_parameters(&mut self, update: &ListWatchUpdate<IngressParameters>) {
        self.parameters
            .apply(update, |parameters| Some(parameters.spec.clone()));
        self.join();
    }

    fn join(&mut self) {
        let Some((classes, parameters)) = self
            .classes
            .synced_records()
            .zip(self.parameters.synced_records())
        else {
            return;
        };
        let joined = classes.iter().filter_map(|((_, class), name)| {
            let spec = parameters.get(&(String::new(), name.clone()))?;
            Some((class.clone(), spec.clone()))
        });
        self.joined = Some(joined.collect());
    }

    pub(crate) fn snapshot(&self) -> Option<ParametersByClass> {
        self.joined.clone()
    }

    pub(crate) fn restore(&mut self, snapshot: Option<ParametersByClass>) {
        self.joined = snapshot;
    }

    pub(crate) const fn is_known(&self) -> bool {
        self.joined.is_some()
    }

    pub(crate) fn redirects_to_https(&self, class: &str) -> bool {
        self.of(class)
            .is_some_and(|parameters| parameters.ssl_redirect)
    }

    /// Returns the Secret of the class's default certificate.
    pub(crate) fn certificate(&self, class: &str) -> Option<WatchedKey> {
        let secret = self.of(class)?.default_certificate.as_ref()?;
        Some((secret.namespace.clone(), secret.name.clone()))
    }

    /// Returns those of all classes.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = WatchedKey> {
        let classes = self.joined.iter().flat_map(BTreeMap::keys);
        classes.filter_map(|class| self.certificate(class))
    }

    fn of(&self, class: &str) -> Option<&IngressParametersSpec> {
        self.joined.as_ref()?.get(class)
    }
}
