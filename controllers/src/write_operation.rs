//! `WriteOperation`: one operation of the controllers' transactions. Offers and bindings, which the
//! allocator writes by the thousand, are encoded without a JSON tree.

use serde::{Deserialize, Serialize};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{API_VERSION, Offer, OfferSpec, RunTerms};

use crate::model::{ObjectKey, ObjectName};

/// An operation that serialises as a [`TransactionOperation`].
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum WriteOperation {
    /// Any operation.
    Json(TransactionOperation),
    /// Creates an offer.
    Offer(Box<CreateOperation<Offer>>),
    /// Binds a task.
    Binding(Box<CreateOperation<BindingBody>>),
}

/// A POST to a namespaced resource of `stoa.dev/v1`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CreateOperation<B> {
    api_version: &'static str,
    resource: &'static str,
    namespace: ObjectName,
    name: ObjectName,
    #[serde(skip_serializing_if = "Option::is_none")]
    subresource: Option<&'static str>,
    verb: TransactionVerb,
    body: B,
}

/// The body of `POST tasks/NAME/binding`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BindingBody {
    pub(crate) agent: ObjectName,
    /// The pool that is charged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<ObjectName>,
    /// The reservation whose resources the task uses, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reservation: Option<String>,
    /// Whether its CPUs are revocable ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) revocable: bool,
    /// The host ports that the task gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ports: Option<String>,
    /// The terms of the run, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) terms: Option<Box<RunTerms>>,
    /// The binding fails if the task is at another version.
    pub(crate) resource_version: String,
}

impl<B> CreateOperation<B> {
    fn new(
        (resource, subresource): (&'static str, Option<&'static str>),
        key: &ObjectKey,
        body: B,
    ) -> Box<Self> {
        Box::new(Self {
            api_version: API_VERSION,
            resource,
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            subresource,
            verb: TransactionVerb::Create,
            body,
        })
    }
}

impl WriteOperation {
    pub(crate) fn create_offer(key: &ObjectKey, spec: OfferSpec) -> Self {
        let mut offer = Offer::new(&key.name, spec);
        offer.metadata.namespace = Some(key.namespace.to_string());
        Self::Offer(CreateOperation::new(("offers", None), key, offer))
    }

    pub(crate) fn bind(task: &ObjectKey, body: BindingBody) -> Self {
        Self::Binding(CreateOperation::new(("tasks", Some("binding")), task, body))
    }

    /// Returns `None` for an offer or a binding.
    pub(crate) const fn as_json(&self) -> Option<&TransactionOperation> {
        match self {
            Self::Json(operation) => Some(operation),
            Self::Offer(_) | Self::Binding(_) => None,
        }
    }

    /// Returns the operation as a server decodes it, for simulations and tests.
    ///
    /// # Panics
    /// If a typed operation does not match the format of transactions, which is a bug.
    #[must_use]
    pub fn to_json(&self) -> TransactionOperation {
        if let Self::Json(operation) = self {
            return operation.clone();
        }
        let decoded = serde_json::to_value(self).and_then(TransactionOperation::deserialize);
        decoded.expect("a typed operation has the fields of an untyped one")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_offer_has_attributes_even_if_its_agent_has_none() {
        let offer = WriteOperation::create_offer(&ObjectKey::new("n", "o"), OfferSpec::default());
        let expected = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Offer",
            "metadata": {"namespace": "n", "name": "o"},
            "spec": {"framework": "", "pool": "", "agent": "", "resources": {}, "attributes": {}},
        });
        assert_eq!(offer.to_json().body, expected);
    }

    #[test]
    fn a_binding_has_only_the_fields_that_are_set() {
        let body = BindingBody {
            revocable: false,
            agent: "a1".into(),
            pool: Some("p".into()),
            reservation: None,
            ports: None,
            terms: None,
            resource_version: "7".to_owned(),
        };
        let operation = WriteOperation::bind(&ObjectKey::new("n", "t"), body);
        let expected = json!({
            "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "n", "name": "t",
            "subresource": "binding", "verb": "create",
            "body": {"agent": "a1", "pool": "p", "resourceVersion": "7"},
        });
        assert_eq!(json!(operation), expected);
        assert_eq!(json!(operation.to_json()), expected);
    }
}
