//! Containers get block volumes and the devices of plugins, and no others.
#![expect(
    clippy::disallowed_methods,
    reason = "the tests set up their host with its tools"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures::{StreamExt, stream};
use libtest_mimic::Trial;
use rustix::mount::{MountFlags, mount};
use stoa_csi::message::{
    AllocateResponse, AllocatedDevice, ContainerAllocation, CsiCall, DeviceIdLists,
    DevicePluginOptions, DevicePluginOptionsRequest, DevicePluginRegistration, ListDevicesRequest,
    PluginDevice, PluginDeviceList,
};
use stoa_csi::{GrpcRequest, GrpcResponse, Status};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{TestResult, error, host, objects, problems, wait};
use tonic_prost::ProstCodec;

const TIMEOUT: Duration = Duration::from_secs(90);

const PLUGINS: &str = "/var/lib/kubelet/device-plugins";

pub(crate) fn trials() -> [Trial; 4] {
    let need = namespaces::unavailable_reason()
        .map_or(Prerequisite::none(), |why| Prerequisite::missing(&why));
    [
        need.trial("devices::a_block_volume_is_a_device", |_| {
            host::run_isolated(block_volume);
        }),
        need.trial("devices::a_local_disk_is_formatted_once", |_| {
            host::run_isolated(local_disk);
        }),
        need.trial("devices::a_pod_installs_its_seccomp_profile", |_| {
            host::run_isolated(seccomp_profile);
        }),
        need.trial("devices::each_device_of_a_plugin_has_one_user", |_| {
            host::run_isolated(device_plugin);
        }),
    ]
}

/// A cluster with an image, and a `/var/lib` of its own.
struct DeviceHost {
    cluster: TestCluster,
    image: PathBuf,
}

impl DeviceHost {
    async fn start() -> TestResult<Self> {
        mount("tmpfs", "/var/lib", "tmpfs", MountFlags::empty(), None).unwrap();
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let image = cluster.root().join("image");
        let script = host::repository_root().join("e2e/images/image.sh");
        assert!(Command::new(script).arg(&image).status()?.success());
        Ok(Self { cluster, image })
    }

    async fn stoa(&self, line: &str) -> TestResult<String> {
        self.cluster
            .stoa(&Vec::from_iter(line.split(' ')))
            .await?
            .ok()
    }

    async fn apply(&self, manifest: &str) -> TestResult<()> {
        let manifest = manifest.replace("IMAGE", &format!("'oci:{}'", self.image.display()));
        let args = ["apply", "-f", "-"];
        self.cluster
            .stoa_with_stdin(&args, &manifest)
            .await?
            .ok()
            .map(drop)
    }

    /// Starts a Pod that runs a script. `container` and `spec` are further fields in YAML's flow style.
    async fn pod(&self, name: &str, script: &str, [container, spec]: [&str; 2]) -> TestResult<()> {
        self.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{hostNetwork: true,
              terminationGracePeriodSeconds: 0, containers: [{{name: c, image: IMAGE,
              command: [sh, -c, 'exec 2> /dev/null; {script}; exec sleep 600'], {container}}}], {spec}}}}}"
        ))
        .await
    }

    /// Waits until a command's output contains the text.
    async fn wait_for(&self, line: &str, text: &str) -> TestResult<()> {
        wait::until(&format!("{text:?} from {line}"), TIMEOUT, async || {
            let said = self.cluster.stoa(&Vec::from_iter(line.split(' '))).await?;
            let said = format!("{said:?}");
            error::ensure(said.contains(text), || said.clone())
        })
        .await
    }

    async fn finish(self) -> TestResult<()> {
        self.stoa("delete pods --all").await?;
        self.cluster.finish();
        Ok(())
    }
}

/// A loop device, which is detached when this is dropped.
struct LoopDevice(String);

impl LoopDevice {
    fn attach(file: &Path) -> TestResult<Self> {
        fs::File::create(file)?.set_len(1 << 20)?;
        let said = Command::new("losetup")
            .args(["--find", "--show"])
            .arg(file)
            .output()?;
        assert!(said.status.success(), "{said:?}");
        Ok(Self(
            String::from_utf8_lossy(&said.stdout).trim().to_owned(),
        ))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _is_gone = Command::new("losetup").args(["-d", &self.0]).status();
    }
}

async fn seccomp_profile() -> TestResult<()> {
    let host = DeviceHost::start().await?;
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}"#;
    let spec = format!(
        "volumes: [{{name: v, hostPath: {{path: /var/lib/kubelet/seccomp}}}}], initContainers: [{{name: i, image: IMAGE,
         env: [{{name: P, value: '{profile}'}}], command: [sh, -c, 'echo \"$P\" > /v/own'], volumeMounts: [{{name: v, mountPath: /v}}]}}]"
    );
    let container = "securityContext: {seccompProfile: {type: Localhost, localhostProfile: own}}";
    host.pod("p", "mkdir /d || echo denied", [container, &spec])
        .await?;
    host.wait_for("logs p -c c", "denied").await?;
    Box::pin(pod_directories(&host)).await?;
    host.finish().await
}

/// A backup tool finds the volumes of a Pod, and removing the Pod's directory deletes no data.
async fn pod_directories(host: &DeviceHost) -> TestResult<()> {
    host.apply(
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: rows},
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}",
    )
    .await?;
    let fields = [
        "volumeMounts: [{name: v, mountPath: /v}]",
        "volumes: [{name: v, persistentVolumeClaim: {claimName: rows}}]",
    ];
    host.pod("db", "echo orders > /v/table; echo written", fields)
        .await?;
    host.wait_for("logs db", "written").await?;
    let uid = host.stoa("get pod db -o jsonpath={.metadata.uid}").await?;
    let volume = host
        .stoa("get pvc rows -o jsonpath={.spec.volumeName}")
        .await?;
    let dir = Path::new("/var/lib/kubelet/pods").join(uid.trim());
    let file = format!("volumes/kubernetes.io~csi/{}/mount/table", volume.trim());
    assert_eq!(fs::read_to_string(dir.join(file))?, "orders\n");
    host.stoa("delete pod db").await?;
    wait::until("the Pod's directory to go", TIMEOUT, async || {
        error::ensure(!dir.exists(), || uid.clone())
    })
    .await?;
    host.wait_for("claim export rows", "orders").await
}

async fn local_disk() -> TestResult<()> {
    let host = DeviceHost::start().await?;
    let device = LoopDevice::attach(&host.cluster.root().join("disk"))?;
    let manifest = include_str!("block_volume.yaml").replace("DEVICE", &device.0);
    host.apply(&manifest.replace("Block", "Filesystem")).await?;
    let fields = [
        "volumeMounts: [{name: v, mountPath: /disk}]",
        "volumes: [{name: v, persistentVolumeClaim: {claimName: raw}}], securityContext: {runAsUser: 7, fsGroup: 8}",
    ];
    for expected in ["1 /disk/runs", "2 /disk/runs"] {
        host.pod("p", "echo >> /disk/runs; wc -l /disk/runs", fields)
            .await?;
        host.wait_for("logs p", expected).await?;
        host.stoa("delete pod p").await?;
    }
    wait::until("the disk to be unmounted", TIMEOUT, async || {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        error::ensure(!mounts.contains(&format!("{} ", device.0)), || mounts)
    })
    .await?;
    host.finish().await
}

async fn block_volume() -> TestResult<()> {
    let host = DeviceHost::start().await?;
    let device = LoopDevice::attach(&host.cluster.root().join("disk"))?;
    host.apply(&include_str!("block_volume.yaml").replace("DEVICE", &device.0))
        .await?;
    let as_device = "volumeDevices: [{name: v, devicePath: /dev/disk}]";
    let claim = |more: &str| {
        format!("volumes: [{{name: v, persistentVolumeClaim: {{claimName: raw, {more}}}}}]")
    };
    let write = "echo first > /dev/disk && echo written";
    host.pod("writer", write, [as_device, &claim("")]).await?;
    host.wait_for("logs writer", "written").await?;
    let read = "echo $$(head -c 5 /dev/disk) $$(echo x > /dev/disk || echo denied)";
    host.pod("reader", read, [as_device, &claim("readOnly: true")])
        .await?;
    host.wait_for("logs reader", "first denied").await?;

    let as_mount = "volumeMounts: [{name: v, mountPath: /disk}]";
    host.pod("mounter", "true", [as_mount, &claim("")]).await?;
    host.wait_for("why pod/mounter", "name its volume in volumeDevices")
        .await?;
    host.finish().await
}

async fn device_plugin() -> TestResult<()> {
    let mut host = DeviceHost::start().await?;
    let mount = format!("volumeMounts: [{{name: v, mountPath: {PLUGINS}}}]");
    let volume = format!("volumes: [{{name: v, hostPath: {{path: {PLUGINS}}}}}]");
    host.pod("plugin", &format!("ls {PLUGINS}"), [&mount, &volume])
        .await?;
    host.wait_for("logs plugin", "kubelet.sock").await?;
    register_plugin().await?;
    let counts = "get node a1 -o jsonpath={.status.capacity.example\\.com/card}:{.status.allocatable.example\\.com/card}";
    host.wait_for(counts, "3:2").await?;

    let script = "echo card $$CARDS $$(head -c 0 /dev/card && echo opened)";
    let wants_one = ["resources: {limits: {example.com/card: 1}}", ""];
    host.pod("first", script, wants_one).await?;
    host.wait_for("logs first", "card a opened").await?;

    // The allocation outlives the agent, and a Task gets a device like a Pod.
    host.cluster.kill("a1").await?;
    host.cluster.restart("a1")?;
    host.wait_for(counts, "\":\"").await?;
    let client = host.cluster.client("s1").await?;
    objects::create_tenant(&client, "f", 1.0).await?;
    let task = "{apiVersion: stoa.dev/v1, kind: Task, metadata: {name: task}, spec: {framework: f,
        command: [env], resources: {cpus: 0.1, mem: 32Mi, example.com/card: 1}}}";
    host.apply(task).await?;
    problems::expect(&client, "task/task", Listed).await?;
    register_plugin().await?;
    host.wait_for("logs task", "CARDS=c").await?;
    problems::expect(&client, "task/task", Gone).await?;
    host.pod("second", script, wants_one).await?;
    host.wait_for("logs second", "card c opened").await?;
    host.pod("third", script, wants_one).await?;
    host.wait_for("why pod/third", "example.com/card").await?;
    host.stoa("delete pod first").await?;
    host.wait_for("logs third", "card a opened").await?;
    host.finish().await
}

/// Starts a plugin with the healthy devices `a` and `c`. Both are a device that containers lack by default.
async fn register_plugin() -> TestResult<()> {
    let listener = stoa_csi::listen(&Path::new(PLUGINS).join("card.sock"))?;
    tokio::spawn(stoa_csi::serve(listener, |request| {
        Box::pin(route(request))
    }));
    let request = DevicePluginRegistration {
        version: "v1beta1".to_owned(),
        endpoint: "card.sock".to_owned(),
        resource_name: "example.com/card".to_owned(),
    };
    let registered =
        stoa_csi::call(&Path::new(PLUGINS).join("kubelet.sock"), request, TIMEOUT).await;
    error::ensure(registered.is_ok(), || format!("{registered:?}"))
}

async fn route(request: GrpcRequest) -> GrpcResponse {
    match request.uri().path() {
        ListDevicesRequest::PATH => {
            let devices = [("a", "Healthy"), ("b", "Unhealthy"), ("c", "Healthy")];
            let devices = devices.map(|(id, health)| PluginDevice {
                id: id.to_owned(),
                health: health.to_owned(),
            });
            let list = PluginDeviceList {
                devices: devices.into(),
            };
            let service = tower::service_fn(|_: tonic::Request<ListDevicesRequest>| {
                let lists = stream::iter([Ok(list.clone())]).chain(stream::pending());
                std::future::ready(Ok(tonic::Response::new(lists)))
            });
            let mut server = tonic::server::Grpc::new(ProstCodec::default());
            server.server_streaming(service, request).await
        }
        DevicePluginOptionsRequest::PATH => {
            let options = async |_: DevicePluginOptionsRequest| Ok(DevicePluginOptions::default());
            stoa_csi::unary(request, options).await
        }
        DeviceIdLists::PATH => {
            let allocate = async |request: DeviceIdLists| {
                let containers = vec![ContainerAllocation {
                    envs: [("CARDS".to_owned(), request.containers[0].ids.join(","))].into(),
                    devices: vec![AllocatedDevice {
                        container_path: "/dev/card".to_owned(),
                        host_path: "/dev/loop-control".to_owned(),
                        permissions: "r".to_owned(),
                    }],
                    ..ContainerAllocation::default()
                }];
                Ok(AllocateResponse { containers })
            };
            stoa_csi::unary(request, allocate).await
        }
        _ => Status::unimplemented("no such method").into_http(),
    }
}
