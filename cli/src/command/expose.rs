//! `stoa expose`: creates a Service for the Pods of an object.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerPort, Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use super::write::{WriteFlags, key_value};
use crate::cluster::{CliRequest, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::object_meta;
use crate::name::TargetName;
use crate::selection::SelectionArgs;
use crate::target::TargetObject;

/// Flags of `expose`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A Deployment, ReplicaSet, ReplicationController, Pod, Task or Service: KIND NAME or KIND/NAME
    #[arg(required = true, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// Port of the Service [default: each port that the object declares]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Number or name of the port on which the Pods listen [default: the Service's port]
    #[arg(long, value_name = "PORT")]
    target_port: Option<String>,
    /// TCP, UDP or SCTP [default: as the object declares, or TCP]
    #[arg(long, value_name = "PROTOCOL")]
    protocol: Option<String>,
    /// ClusterIP, NodePort or LoadBalancer [default: ClusterIP]
    #[arg(long = "type", value_name = "TYPE")]
    type_: Option<String>,
    /// Name of the Service [default: the object's]
    #[arg(long, value_name = "NAME")]
    name: Option<TargetName>,
    /// Cluster IP, or None for a headless Service [default: a free one]
    #[arg(long, value_name = "IP")]
    cluster_ip: Option<String>,
    /// Labels of the Pods, e.g. app=web,tier=front [default: the object's selector]
    #[arg(long, value_delimiter = ',', value_parser = key_value, value_name = "LABELS")]
    selector: Vec<(String, String)>,
    /// Labels of the Service [default: the object's]
    #[arg(short, long, value_delimiter = ',', value_parser = key_value, value_name = "LABELS")]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    write: WriteFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `expose`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.clone().or(outer);
    let selected = SelectionArgs::of(&args.words).objects(&connect).await?;
    let services = selected.for_each(async |cluster, target| {
        let object = cluster.fetch(CliRequest::get(target.path())).await?;
        let service = json!(args.service(target, &object)?);
        args.write.create(&connect, service, "exposed").await
    });
    services.await
}

impl Args {
    fn service(&self, target: &TargetObject, object: &Value) -> CliResult<Service> {
        let given = |pairs: &[(String, String)]| {
            (!pairs.is_empty()).then(|| pairs.iter().cloned().collect::<BTreeMap<_, _>>())
        };
        let problem = |text| CliError::new(format!("{} {text}", target.label()));
        let selector = given(&self.selector).or(selector_of(target, object)?);
        let selector = selector.ok_or_else(|| {
            problem("has no labels that a Service can select").hint("pass --selector")
        })?;
        let ports = self.ports(declared_ports(target, object)?);
        if ports.is_empty() && self.cluster_ip.as_deref() != Some("None") {
            return Err(problem("declares no port").hint("pass --port"));
        }
        Ok(Service {
            metadata: ObjectMeta {
                name: Some(self.name.as_ref().unwrap_or(&target.name).to_string()),
                labels: given(&self.labels).or(object_meta(object).labels),
                ..ObjectMeta::default()
            },
            spec: Some(ServiceSpec {
                selector: Some(selector),
                ports: Some(ports),
                type_: self.type_.clone(),
                cluster_ip: self.cluster_ip.clone(),
                ..ServiceSpec::default()
            }),
            status: None,
        })
    }

    fn ports(&self, mut ports: Vec<(i32, Option<String>)>) -> Vec<ServicePort> {
        if let Some(wanted) = self.port.map(i32::from) {
            ports.retain(|(port, _)| *port == wanted);
            if ports.is_empty() || self.protocol.is_some() {
                ports = vec![(wanted, None)];
            }
        }
        let has_several = ports.len() > 1;
        let target = self.target_port.as_ref().map(|text| {
            (text.parse()).map_or_else(|_name| IntOrString::String(text.clone()), IntOrString::Int)
        });
        let ports = ports.into_iter().zip(1..);
        let ports = ports.map(|((port, protocol), n)| ServicePort {
            name: has_several.then(|| format!("port-{n}")),
            port,
            protocol: self
                .protocol
                .clone()
                .or(protocol)
                .or(Some("TCP".to_owned())),
            target_port: target.clone().or(Some(IntOrString::Int(port))),
            ..ServicePort::default()
        });
        ports.collect()
    }
}

/// Returns the labels of an object's Pods, unless its selector has expressions.
fn selector_of(
    target: &TargetObject,
    object: &Value,
) -> CliResult<Option<BTreeMap<String, String>>> {
    let selector = &object["spec"]["selector"];
    match &*target.kind.kind {
        "Pod" | "Task" => Ok(object_meta(object).labels),
        "Service" | "ReplicationController" => decode(selector),
        "Deployment" | "ReplicaSet" => {
            let selector: LabelSelector = decode(selector)?;
            let expressions = selector.match_expressions.unwrap_or_default();
            if !expressions.is_empty() {
                return Ok(None);
            }
            Ok(selector.match_labels)
        }
        _ => Err(
            CliError::new(format!("{} cannot be exposed", target.label()))
                .hint("use a Deployment, ReplicaSet, ReplicationController, Pod, Task or Service"),
        ),
    }
}

/// Returns the number and protocol of each port of an object.
fn declared_ports(target: &TargetObject, object: &Value) -> CliResult<Vec<(i32, Option<String>)>> {
    let spec = object
        .pointer("/spec/template/spec")
        .unwrap_or(&object["spec"]);
    if target.kind.kind == "Service" {
        let ports = decode::<ServiceSpec>(spec)?.ports.into_iter().flatten();
        return Ok(ports.map(|it| (it.port, it.protocol)).collect());
    }
    // Only a Task has ports outside its containers.
    let own: Option<Vec<ContainerPort>> = decode(&spec["ports"])?;
    let containers: Option<Vec<Container>> = decode(&spec["containers"])?;
    let inner = containers.into_iter().flatten().filter_map(|it| it.ports);
    let ports = own.into_iter().chain(inner).flatten();
    Ok(ports.map(|it| (it.container_port, it.protocol)).collect())
}
