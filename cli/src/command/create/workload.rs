//! The manifests of `stoa create deployment` and `stoa create job`.

use clap::builder::NonEmptyStringValueParser;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, ContainerPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};

use crate::cluster::{CliRequest, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::target::TargetObject;

/// Flags of `create deployment`.
#[derive(Debug, clap::Args)]
pub(super) struct DeploymentFlags {
    /// Name of the Deployment, and value of its label `app`
    name: String,
    /// Image of a container; may be repeated
    #[arg(long, required = true, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new(), value_name = "IMAGE")]
    image: Vec<String>,
    /// Number of Pods
    #[arg(short, long, default_value_t = 1, value_name = "N")]
    replicas: u32,
    /// Port on which the first container listens
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Command that replaces the image's entrypoint
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Flags of `create job`.
#[derive(Debug, clap::Args)]
pub(super) struct JobFlags {
    /// Name of the Job
    name: String,
    /// Image to run
    #[arg(long, required_unless_present = "from", value_parser = NonEmptyStringValueParser::new(), value_name = "IMAGE")]
    image: Option<String>,
    /// CronJob whose template to run now
    #[arg(long, conflicts_with_all = ["image", "command"], value_name = "cronjob/NAME")]
    from: Option<String>,
    /// Command that replaces the image's entrypoint
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl DeploymentFlags {
    pub(super) fn manifest(&self) -> CliResult<Value> {
        if self.image.len() > 1 && !self.command.is_empty() {
            return Err(CliError::usage("a command needs exactly one --image"));
        }
        let images = self.image.iter();
        let mut containers: Vec<_> = images
            .map(|image| container(container_name(image), image, &self.command))
            .collect();
        if let Some(port) = self.port
            && port > 0
            && let Some(first) = containers.first_mut()
        {
            first.ports = Some(vec![ContainerPort {
                container_port: port.into(),
                ..ContainerPort::default()
            }]);
        }
        let labels = json!({"app": self.name});
        Ok(json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": self.name, "labels": labels},
            "spec": {
                "replicas": self.replicas,
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
            },
        }))
    }
}

impl JobFlags {
    pub(super) async fn manifest(self, connect: &ConnectionFlags) -> CliResult<Value> {
        let Some(from) = &self.from else {
            let image = self.image.unwrap_or_default();
            let container = container(self.name.clone(), &image, &self.command);
            return Ok(json!({
                "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": self.name},
                "spec": {"template": {"spec": {"containers": [container], "restartPolicy": "Never"}}},
            }));
        };
        let cluster = connect.cluster().await?;
        let source = TargetObject::from_word(&cluster, from).await?;
        if source.kind.kind != "CronJob" {
            return Err(CliError::usage(format!("--from {from} is not a CronJob")));
        }
        let cron_job = decode(&cluster.fetch(CliRequest::get(source.path())).await?)?;
        Ok(json!(job_of(cron_job, self.name)))
    }
}

fn job_of(cron_job: CronJob, name: String) -> Job {
    let template = cron_job.spec.job_template;
    let inherited = template.metadata.unwrap_or_default();
    let mut annotations = inherited.annotations.unwrap_or_default();
    let origin = annotations.entry("cronjob.kubernetes.io/instantiate".to_owned());
    origin.or_insert_with(|| "manual".to_owned());
    let owner = OwnerReference {
        api_version: "batch/v1".to_owned(),
        kind: "CronJob".to_owned(),
        name: cron_job.metadata.name.unwrap_or_default(),
        uid: cron_job.metadata.uid.unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    Job {
        metadata: ObjectMeta {
            name: Some(name),
            labels: inherited.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

fn container(name: String, image: &str, command: &[String]) -> Container {
    Container {
        name,
        image: Some(image.to_owned()),
        command: (!command.is_empty()).then(|| command.to_vec()),
        ..Container::default()
    }
}

/// Returns the last part of an image's path as a DNS label: `web-app` for `example.com/web_app:v1`.
fn container_name(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    let name = last.split([':', '@']).next().unwrap_or(last);
    name.replace(['_', '.'], "-")
}
