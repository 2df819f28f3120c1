//! Generates the reference of fields from the schemas of the `stoa.dev` kinds.

use std::collections::BTreeMap;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinitionSpec, JSON, JSONSchemaProps, JSONSchemaPropsOrArray,
    JSONSchemaPropsOrBool,
};

use crate::reference::{code, row, table_head};

/// Objects with a type of Kubernetes, whose own reference describes their fields.
const KUBERNETES_FIELDS: &str = "\
    Agent.spec.taints Task.spec.affinity Task.spec.containers Task.spec.envFrom \
    Task.spec.imagePullSecrets Task.spec.initContainers Task.spec.lifecycle \
    Task.spec.livenessProbe Task.spec.pod.dnsConfig Task.spec.pod.ephemeralContainers.container \
    Task.spec.pod.hostAliases Task.spec.pod.sysctls Task.spec.ports Task.spec.readinessProbe \
    Task.spec.securityContext.capabilities Task.spec.securityContext.seccompProfile \
    Task.spec.startupProbe Task.spec.tolerations Task.spec.topologySpreadConstraints \
    Task.spec.volumeMounts Task.spec.volumes.configMap Task.spec.volumes.csi \
    Task.spec.volumes.downwardAPI Task.spec.volumes.emptyDir Task.spec.volumes.hostPath \
    Task.spec.volumes.projected Task.spec.volumes.secret Task.status.containers Task.status.ports";

pub(crate) fn render() -> String {
    let definitions = stoa_manifests::kinds::definitions();
    let mut page = FieldsPage {
        text: table_head(&["kind", "resource", "short names", "scope"]),
        listed: Vec::new(),
    };
    for definition in &definitions {
        let names = &definition.spec.names;
        let link = format!("[{}](#{})", names.kind, names.kind.to_lowercase());
        let short = names.short_names.clone().unwrap_or_default().join(", ");
        page.text += &row(&[
            &link,
            &code(&names.plural),
            &code(&short),
            &definition.spec.scope,
        ]);
    }
    for definition in &definitions {
        page.add_kind(&definition.spec);
    }
    page.text
}

struct FieldsPage<'a> {
    text: String,
    /// The objects whose fields are on the page, each with its kind and path.
    listed: Vec<(&'a BTreeMap<String, JSONSchemaProps>, String)>,
}

impl<'a> FieldsPage<'a> {
    fn add_kind(&mut self, definition: &'a CustomResourceDefinitionSpec) {
        let validation = definition.versions[0].schema.as_ref();
        let schema = validation.and_then(|it| it.open_api_v3_schema.as_ref());
        let schema = schema.expect("every kind has a schema");
        let kind = &definition.names.kind;
        self.text += &format!("\n## {kind}\n");
        self.text += &table_head(&["field", "type", "default", "description"]);
        self.add_fields(kind, "", schema);
    }

    fn add_fields(&mut self, kind: &str, prefix: &str, parent: &'a JSONSchemaProps) {
        for (name, field) in parent.properties.iter().flatten() {
            let path = format!("{prefix}{name}");
            let default = match &field.default {
                Some(value) => literal(value),
                None if parent.required.iter().flatten().any(|it| it == name) => "required".into(),
                None => String::new(),
            };
            let (mut type_name, element) = element_type(field);
            let mut about = field.description.clone().unwrap_or_default();
            let place = format!("{kind}.{path}");
            let mut fields = element.properties.as_ref();
            if KUBERNETES_FIELDS.split(' ').any(|it| it == place) {
                type_name += ", as in Kubernetes";
                fields = None;
            }
            let earlier = self.listed.iter().find(|(it, _)| Some(*it) == fields);
            if let Some((_, place)) = earlier {
                about += &format!(" Has the fields of `{place}`.");
            }
            self.text += &row(&[&code(&path), &type_name, &default, &about]);
            if let (Some(fields), None) = (fields, earlier) {
                self.listed.push((fields, place));
                self.add_fields(kind, &format!("{path}."), element);
            }
        }
    }
}

/// Returns the name of a type, and its schema without the enclosing lists and maps.
fn element_type(schema: &JSONSchemaProps) -> (String, &JSONSchemaProps) {
    let (container, inner) = match (&schema.items, &schema.additional_properties) {
        (Some(JSONSchemaPropsOrArray::Schema(item)), _) => ("list", item),
        (_, Some(JSONSchemaPropsOrBool::Schema(value))) => ("map", value),
        _ => return (plain_type(schema), schema),
    };
    let (name, element) = element_type(inner);
    (format!("{container} of {name}"), element)
}

fn plain_type(schema: &JSONSchemaProps) -> String {
    if let Some(values) = &schema.enum_ {
        let values = values.iter().filter(|value| !value.0.is_null());
        return values.map(literal).collect::<Vec<_>>().join(", ");
    }
    match (&schema.type_, schema.x_kubernetes_int_or_string) {
        (_, Some(true)) => "integer or string".to_owned(),
        (Some(name), _) => name.clone(),
        (None, _) => "any".to_owned(),
    }
}

fn literal(value: &JSON) -> String {
    code(value.0.as_str().unwrap_or(&value.0.to_string()))
}
