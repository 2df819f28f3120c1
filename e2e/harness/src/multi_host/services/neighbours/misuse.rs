//! How the careless tenant uses up each resource, and the message that it must get.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::process::Stdio;

use serde_json::json;
use tokio::process::{Child, Command};

use super::super::STEP_TIMEOUT;
use super::super::deployment::manifest;
use super::super::endpoint::{IO_TIMEOUT, NetworkEndpoint};
use super::Tenant;
use crate::{TestError, TestResult, error, host, wait};

/// More connections than an Ingress accepts for one namespace.
const CONNECTIONS: usize = 8_400;

/// More objects than a tenant may have of one kind.
const OBJECTS: usize = 1_010;

/// The clients that list those objects without a pause.
const LISTERS: usize = 4;

/// A resource that tenants share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum SharedResource {
    /// Disk space
    Disk,
    /// Files
    Inodes,
    /// Disk space, by writing output
    Logs,
    /// Memory
    Memory,
    /// Process ids
    Pids,
    /// Pod addresses
    Addresses,
    /// Connections of the Ingress
    Connections,
    /// Objects and requests of the API
    Api,
}

/// What the tenant holds besides its Deployment.
#[derive(Debug, Default)]
pub(super) struct HeldResources {
    connections: Vec<TcpStream>,
    listers: Vec<Child>,
}

impl SharedResource {
    /// Returns the number of Pods, their script, and a part of the message for the tenant.
    const fn workload(self) -> (u32, &'static str, &'static str) {
        match self {
            Self::Disk => (2, "dd if=/dev/zero of=/tmp/x bs=1M", "ephemeral-storage"),
            Self::Inodes => (2, "cd /tmp; seq 50000 | xargs touch", "inodes"),
            Self::Logs => (
                2,
                "timeout 20 yes $(seq 100); echo; echo stopped",
                "stopped",
            ),
            Self::Memory => (4, "tail /dev/zero; exit", "memory"),
            Self::Pids => (
                6,
                "seq 1600 | xargs -P 1600 -I{} sleep 600",
                "temporarily unavailable",
            ),
            Self::Addresses => (28, "true", "Pod addresses"),
            Self::Connections => (
                1,
                "httpd -f -p 80 & sleep 1; kill -STOP $!; echo stopped",
                "stopped",
            ),
            Self::Api => (0, "true", ""),
        }
    }

    /// Uses up the resource, and waits until the tenant gets its message.
    pub(super) async fn use_up(
        self,
        tenant: Tenant<'_>,
        ingress: (&NetworkEndpoint, SocketAddrV4),
    ) -> TestResult<HeldResources> {
        let (replicas, script, expected) = self.workload();
        tenant.apply(&manifests(replicas, script)).await?;
        let question = match expected {
            "stopped" => "logs deployment/hog --tail=1",
            // The kernel refuses the forks, and the program reports that.
            "temporarily unavailable" => "logs deployment/hog",
            _ => "why deployment/hog",
        };
        // An emulated CPU takes minutes to fill a disk.
        wait::until("the message for the tenant", STEP_TIMEOUT * 4, async || {
            let output = tenant
                .stoa(question)
                .await
                .unwrap_or_else(|e| e.to_string());
            error::ensure(output.contains(expected), || output.clone())
        })
        .await?;
        let mut held = HeldResources::default();
        if self == Self::Connections {
            held.connections = open_connections(ingress).await?;
        } else if self == Self::Api {
            held.listers = flood_api(tenant).await?;
        }
        Ok(held)
    }
}

impl HeldResources {
    pub(super) async fn release(self, tenant: Tenant<'_>) -> TestResult<()> {
        drop(self);
        tenant.stoa("delete deployment hog").await?;
        tenant.wait_gone("hog").await
    }
}

fn manifests(replicas: u32, script: &str) -> String {
    let labels = json!({"app": "hog"});
    let container = json!({"name": "main", "image": "box:1", "command": ["sh", "-c", format!("{script}; sleep 600")]});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "hog", "port": {"number": 80}}}});
    let all = [
        manifest(
            "apps/v1",
            "Deployment",
            "hog",
            &json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod}),
        ),
        manifest(
            "v1",
            "Service",
            "hog",
            &json!({"selector": labels, "ports": [{"port": 80}]}),
        ),
        manifest(
            "networking.k8s.io/v1",
            "Ingress",
            "hog",
            &json!({"rules": [{"host": "hog", "http": {"paths": [path]}}]}),
        ),
    ];
    all.map(|it| it.to_string()).join("\n---\n")
}

/// Sends requests to a backend that never responds, until the Ingress refuses one.
async fn open_connections(
    (client, ingress): (&NetworkEndpoint, SocketAddrV4),
) -> TestResult<Vec<TcpStream>> {
    host::raise_open_file_limit();
    let open = |_| {
        let mut stream = TcpStream::connect_timeout(&ingress.into(), IO_TIMEOUT)?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: hog\r\n\r\n")?;
        stream.set_nonblocking(true)?;
        Ok(stream)
    };
    let all: Vec<TcpStream> = client.enter(|| (0..CONNECTIONS).map(open).collect())?;
    wait::until("a refusal that names the limit", STEP_TIMEOUT, async || {
        let is_refused = |mut stream: &TcpStream| {
            let mut response = [0; 1_024];
            stream.read(&mut response).is_ok()
                && String::from_utf8_lossy(&response).contains("namespace")
        };
        error::ensure(all.iter().any(is_refused), || "none yet".to_owned())
    })
    .await?;
    Ok(all)
}

/// Creates objects until the quota refuses one, and starts the clients that list them.
async fn flood_api(tenant: Tenant<'_>) -> TestResult<Vec<Child>> {
    let object = |number| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c{number}")}, "data": {"text": "x".repeat(4_096)}}).to_string()
    };
    let all: Vec<String> = (0..OBJECTS).map(object).collect();
    let refusal = tenant.apply(&all.join("\n---\n")).await.err();
    let refusal = refusal
        .ok_or_else(|| TestError::new("no object was refused"))?
        .to_string();
    error::ensure(refusal.contains("exceeded quota"), || refusal.clone())?;
    let list = |_| {
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"while "$@"; do :; done"#, "sh"])
            .arg(tenant.cluster.binary());
        command.args(tenant.cluster.connection_flags()?).args([
            "--namespace",
            tenant.name,
            "--as",
            tenant.name,
            "get",
            "configmaps",
            "-o",
            "json",
        ]);
        Ok(command.stdout(Stdio::null()).kill_on_drop(true).spawn()?)
    };
    (0..LISTERS).map(list).collect()
}
