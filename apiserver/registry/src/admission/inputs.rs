//! The activation of an admission expression: the request, its objects, the namespace, `params`,
//! `authorizer`, and the policy's `variables`, which are evaluated lazily.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value as Json;
use stoa_cel::{CelResourceAttributes, CostBudget, Error, Value, ValueShape, VariableResolver};
use stoa_manifests::codec;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::user::{RequestAttributes, User};
use stoa_objects::{keys, object};

use super::expression::{Compiled, Expression, ExpressionError};
use super::matching::{AdmissionRequest, labels_match, str_field, with_type_meta};
use super::policy::{AdmissionPolicy, PolicyBinding};
use super::review;
use super::variables::{namespace_schema, request_schema};
use super::versioned::{VersionedObjects, convert_by_webhook};
use crate::admission::cel_authorizer::AdmissionAuthorizer;
use crate::authorize::Authorizer;
use crate::staged_txn::StagedTxn;

/// The data about a request that expressions can read.
#[derive(Debug)]
pub struct RequestData {
    object: Json,
    old: Json,
    request: Json,
    namespace: Json,
    subject: Arc<AdmissionAuthorizer>,
    resource: Arc<CelResourceAttributes>,
}

impl RequestData {
    /// Builds the data from two objects and a user. `request` and `namespaceObject` are null.
    #[must_use]
    pub fn from_objects(object: Json, old: Json, user: User, authorizer: Authorizer) -> Self {
        Self {
            object,
            old,
            request: Json::Null,
            namespace: Json::Null,
            subject: Arc::new(AdmissionAuthorizer { user, authorizer }),
            resource: Arc::default(),
        }
    }

    /// Builds the data for a request, in the resource version that the rules matched.
    #[must_use]
    pub fn new(
        staged: &mut StagedTxn,
        attrs: &AdmissionRequest<'_>,
        matched: &VersionedObjects,
    ) -> Self {
        let around = attrs.namespace.and_then(|name| namespace(staged, name));
        Self {
            request: review::attributes(attrs, matched),
            namespace: around.map_or(Json::Null, |one| (*one).clone()),
            resource: Arc::new(resource_attributes(attrs)),
            ..Self::from_objects(
                matched.object.clone(),
                matched.old.clone(),
                attrs.user.clone(),
                attrs.authorizer.clone(),
            )
        }
    }
}

/// Returns the request's authorization attributes, without the verb.
fn resource_attributes(request: &AdmissionRequest<'_>) -> CelResourceAttributes {
    let verb = if request.old.is_none() { "create" } else { "" };
    let request = RequestAttributes {
        verb: verb.to_owned(),
        group: request.resource.group.clone(),
        version: request.resource.version.clone(),
        resource: request.resource.plural.clone(),
        subresource: request.subresource.to_owned(),
        namespace: request.namespace.unwrap_or_default().to_owned(),
        name: request.name.to_owned(),
        ..RequestAttributes::default()
    }
    .with_own_namespace();
    CelResourceAttributes {
        group: request.group,
        resource: request.resource,
        subresource: request.subresource,
        namespace: request.namespace,
        name: request.name,
    }
}

/// The variable bindings for evaluating expressions, and the remaining cost budget.
#[derive(Debug)]
pub struct Inputs<'a> {
    activation: Activation<'a>,
    /// Indices of the variables that were computed.
    computed: BTreeSet<usize>,
    budget: CostBudget,
}

#[derive(Debug)]
struct Activation<'a> {
    builtins: Vec<(&'static str, Value<'a>)>,
    request_resource: Value<'a>,
    variables: BTreeMap<String, Result<Value<'a>, String>>,
}

impl<'a> VariableResolver<'a> for Activation<'a> {
    fn get(&self, name: &str) -> Option<Value<'a>> {
        self.builtins.get(name)
    }

    fn qualified(&self, name: &str, field: &str) -> Option<Result<Value<'a>, Error>> {
        match (name, field) {
            ("authorizer", "requestResource") => Some(Ok(self.request_resource.clone())),
            ("variables", name) => {
                let made = self.variables.get(name)?;
                Some(made.clone().map_err(Error::Other))
            }
            _ => None,
        }
    }
}

impl<'a> Inputs<'a> {
    /// Binds the request data and the optional `params`.
    #[must_use]
    pub fn new(data: &'a RequestData, params: Option<&'a Json>) -> Self {
        let typed = |schema, value: &'a Json| ValueShape::Schema(schema, false).to_value(value);
        let free = |value: &'a Json| ValueShape::Untyped.to_value(value);
        let builtins = vec![
            ("object", free(&data.object)),
            ("oldObject", free(&data.old)),
            ("request", typed(request_schema(), &data.request)),
            (
                "namespaceObject",
                typed(namespace_schema(), &data.namespace),
            ),
            ("params", params.map_or(Value::Null, free)),
            ("authorizer", Value::authorizer(data.subject.clone())),
        ];
        let resource = Arc::clone(&data.resource);
        Self {
            activation: Activation {
                builtins,
                request_resource: Value::resource_check(data.subject.clone(), resource),
                variables: BTreeMap::new(),
            },
            computed: BTreeSet::new(),
            budget: CostBudget::default(),
        }
    }

    /// Sets the budget of the next evaluations.
    pub(crate) fn set_budget(&mut self, steps: u64) {
        self.budget = CostBudget::new(steps);
    }

    /// Evaluates an expression that may read the policy's variables.
    ///
    /// # Errors
    /// `expression '...' resulted in error: ...`, or the cost budget is exhausted.
    pub(crate) fn evaluate(
        &mut self,
        expression: &Compiled,
        variables: &PolicyVariables,
    ) -> Result<Value<'a>, ExpressionError> {
        let expression = expression
            .as_ref()
            .map_err(|problem| ExpressionError::Failed(format!("compilation error: {problem}")))?;
        self.compute_variables(expression, variables)?;
        let value = expression.evaluate(&self.activation, &mut self.budget);
        value.map_err(|trouble| match trouble {
            ExpressionError::BudgetExhausted => ExpressionError::BudgetExhausted,
            ExpressionError::Failed(problem) => {
                let text = expression.text();
                ExpressionError::Failed(format!("expression '{text}' resulted in error: {problem}"))
            }
        })
    }

    /// Like [`Self::evaluate`], with the result as JSON.
    pub(crate) fn evaluate_to_json(
        &mut self,
        expression: &Compiled,
        variables: &PolicyVariables,
    ) -> Result<Json, ExpressionError> {
        let value = self.evaluate(expression, variables)?;
        Ok(self.budget.run(|meter| value.to_json(meter))?)
    }

    /// Evaluates an expression that does not read `variables` to JSON.
    ///
    /// # Errors
    /// Returns CEL's evaluation error.
    pub fn evaluate_json(&mut self, expression: &Expression) -> Result<Json, ExpressionError> {
        expression.evaluate_json(&self.activation, &mut self.budget)
    }

    /// Computes the variables that an expression may read, and those that they read, each once. A
    /// variable refers only to earlier ones, so they are computed in order, and a long chain needs
    /// no deep stack. The error of a variable matters only if the expression really reads it.
    fn compute_variables(
        &mut self,
        expression: &Expression,
        variables: &PolicyVariables,
    ) -> Result<(), ExpressionError> {
        for index in variables.needed(expression, &self.computed) {
            let (name, compiled) = &variables.all[index];
            let made = match compiled {
                Ok(own) => own.evaluate(&self.activation, &mut self.budget),
                Err(problem) => Err(ExpressionError::Failed(problem.clone())),
            };
            let how = if compiled.is_ok() {
                "evaluate"
            } else {
                "compile"
            };
            let made = match made {
                Err(ExpressionError::BudgetExhausted) => {
                    return Err(ExpressionError::BudgetExhausted);
                }
                Err(ExpressionError::Failed(problem)) => Err(format!(
                    "composited variable {name:?} fails to {how}: {problem}"
                )),
                Ok(value) => Ok(value),
            };
            self.activation.variables.insert(name.clone(), made);
            self.computed.insert(index);
        }
        Ok(())
    }
}

/// The variables that a policy computes, in order.
#[derive(Debug, Default)]
pub struct PolicyVariables {
    all: Vec<(String, Compiled)>,
    indices: BTreeMap<String, Vec<usize>>,
}

impl PolicyVariables {
    /// Adds a variable. It may read the earlier ones.
    pub(super) fn add(&mut self, name: &str, compiled: Compiled) {
        let places = self.indices.entry(name.to_owned()).or_default();
        places.push(self.all.len());
        self.all.push((name.to_owned(), compiled));
    }

    /// Indices of the variables that must be computed before an expression, in order.
    fn needed(&self, expression: &Expression, done: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut needed = BTreeSet::new();
        let mut open: Vec<&str> = expression.variables().collect();
        while let Some(name) = open.pop() {
            for index in self.indices.get(name).into_iter().flatten() {
                if !done.contains(index)
                    && needed.insert(*index)
                    && let (_, Ok(own)) = &self.all[*index]
                {
                    open.extend(own.variables());
                }
            }
        }
        needed
    }
}

/// Why a binding has no result.
#[derive(Debug)]
pub(super) enum BindingFailure {
    /// A conversion webhook has yet to respond.
    Undecided,
    Failed(String),
}

impl From<String> for BindingFailure {
    fn from(problem: String) -> Self {
        Self::Failed(problem)
    }
}

impl From<StatusError> for BindingFailure {
    fn from(failure: StatusError) -> Self {
        if failure.is_webhook_pending() {
            Self::Undecided
        } else {
            Self::Failed(failure.message().to_owned())
        }
    }
}

/// A namespace by name.
pub(super) fn namespace(staged: &mut StagedTxn, name: &str) -> Option<Arc<Json>> {
    staged.read(&keys::object("", "namespaces", None, name))
}

/// Returns the parameter objects that a binding refers to. The policy is evaluated once per
/// element; a `None` element means no parameters.
///
/// # Errors
/// The binding is misconfigured. The text matches Kubernetes. Also as for [`as_served`].
pub(super) fn params(
    staged: &mut StagedTxn,
    policy: &AdmissionPolicy,
    binding: &PolicyBinding,
    registry: &ResourceRegistry,
    request: &AdmissionRequest<'_>,
) -> Result<Vec<Option<Json>>, BindingFailure> {
    let Some((api_version, kind)) = &policy.param_kind else {
        return Ok(vec![None]);
    };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = registry
        .by_kind(group, Some(version), kind)
        .ok_or_else(|| format!("paramKind kind `{api_version}, Kind={kind}` not known"))?;
    let reference = &binding.param_ref;
    if !reference.is_object() {
        return Ok(vec![None]);
    }
    let namespace = params_namespace(&resource, str_field(reference, "namespace"), request)?;
    let found = find(staged, &resource, namespace, reference)?;
    if found.is_empty() && str_field(reference, "parameterNotFoundAction") == "Deny" {
        const TEXT: &str = "no params found for policy binding with `Deny` parameterNotFoundAction";
        return Err(TEXT.to_owned().into());
    }
    // All conversions are queued before any is waited for.
    let mut served = Vec::with_capacity(found.len());
    for stored in found {
        served.push(as_served(&resource, request, stored).map(Some));
    }
    served.into_iter().collect()
}

/// Returns a stored object as a client would read it in this version.
///
/// # Errors
/// Undecided until a webhook has converted it; the webhook's failure.
fn as_served(
    resource: &Arc<ResourceDescriptor>,
    request: &AdmissionRequest<'_>,
    mut object: Json,
) -> Result<Json, BindingFailure> {
    resource.normalize(&mut object);
    let object = convert_by_webhook(resource, request.calls, &resource.api_version(), object)?;
    Ok(with_type_meta(Some(&object), resource))
}

fn params_namespace<'a>(
    resource: &ResourceDescriptor,
    named: &'a str,
    request: &AdmissionRequest<'a>,
) -> Result<Option<&'a str>, String> {
    match (resource.namespaced, named) {
        (false, "") => Ok(None),
        (false, _) => {
            Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned())
        }
        (true, "") => request.namespace.map(Some).ok_or_else(|| {
            "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".to_owned()
        }),
        (true, name) => Ok(Some(name)),
    }
}

fn find(
    staged: &mut StagedTxn,
    resource: &ResourceDescriptor,
    namespace: Option<&str>,
    reference: &Json,
) -> Result<Vec<Json>, String> {
    let name = str_field(reference, "name");
    if !name.is_empty() {
        let found = staged.read(&keys::for_object(resource, namespace, name));
        return Ok(found.as_deref().cloned().into_iter().collect());
    }
    let selector: Option<LabelSelector> =
        codec::from_value(&reference["selector"]).map_err(|error| error.to_string())?;
    let selector = selector.unwrap_or_default();
    let prefix = keys::list_prefix(resource, namespace);
    let all = staged
        .list(&prefix)
        .into_iter()
        .map(|item| object::decode(&item));
    Ok(all.filter(|one| labels_match(&selector, one)).collect())
}
