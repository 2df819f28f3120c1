//! Tests of real run networks. Each test runs in its own network namespace with only loopback, so
//! it neither sees nor changes the host's network.

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::ContainerPort;
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use stoa_agent::{NetworkManager, NetworkOptions};
use stoa_network::edge::host::remove_all;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::{NetworkMode, RunContainers, RunNetwork};

/// Connection timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Checks whether this host lets a test create namespaces and mounts.
pub(crate) fn can_create_namespaces() -> Result<(), String> {
    let attempt = || {
        unshare_namespaces().map_err(|e| format!("namespaces cannot be made here: {e}"))?;
        let dir = tempfile::tempdir().unwrap();
        let refused = |e| format!("mounts cannot be made here: {e}");
        mount_bind(dir.path(), dir.path()).map_err(refused)?;
        rustix::mount::unmount(dir.path(), rustix::mount::UnmountFlags::DETACH).map_err(refused)
    };
    thread::spawn(attempt).join().unwrap()
}

/// Unshares this thread's network and mount namespaces.
fn unshare_namespaces() -> std::io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?;
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    Ok(mount_change("/", private)?)
}

/// Runs a test in a network namespace that has only loopback. The test gets the agent's data
/// directory.
fn in_own_namespace(test: fn(&Path)) {
    let play = move || {
        unshare_namespaces().unwrap();
        let dir = tempfile::tempdir().unwrap();
        // A loopback-only run has the right setup, so its namespace serves as the test's host.
        let maker =
            NetworkManager::standalone(&dir.path().join("maker"), NetworkOptions::default());
        let host = attach(&maker.unwrap(), "host", NetworkMode::None, &[]).unwrap();
        enter(&host.namespace);
        test(&dir.path().join("agent"));
        // This thread keeps the namespace alive until it exits.
        rustix::mount::unmount(&host.namespace, rustix::mount::UnmountFlags::DETACH).unwrap();
    };
    thread::spawn(play).join().unwrap();
}

fn enter(namespace: &Path) {
    let file = File::open(namespace).unwrap();
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

/// Runs `work` in a run's network namespace.
fn inside<T: Send>(run: &RunNetwork, work: impl FnOnce() -> T + Send) -> T {
    let namespace = &run.namespace;
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            enter(namespace);
            work()
        });
        thread.join().unwrap()
    })
}

/// Blocks on a future. The runtime's threads start here, so they inherit the test's namespace.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
}

fn id(name: &str) -> RunId {
    RunId::new(name, 0).unwrap()
}

fn attach(
    networks: &NetworkManager,
    name: &str,
    network: NetworkMode,
    ports: &[ContainerPort],
) -> Result<RunNetwork, String> {
    let pod = RunContainers {
        network,
        hostname: Some(name.to_owned()),
        ..RunContainers::default()
    };
    block_on(networks.attach(&id(name), &pod, ports))
}

fn port(outside: i32, inside: i32) -> ContainerPort {
    ContainerPort {
        container_port: inside,
        host_port: Some(outside),
        ..ContainerPort::default()
    }
}

/// Connects to an address and has the listener respond. Returns the peer address that the listener
/// sees.
fn connect_and_accept(address: impl Into<SocketAddr>, listener: &TcpListener) -> Ipv4Addr {
    let address = address.into();
    let mut caller = TcpStream::connect_timeout(&address, TIMEOUT).unwrap();
    caller.set_read_timeout(Some(TIMEOUT)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let (mut called, from) = super::wait::until(|| listener.accept().map_err(|e| e.to_string()));
    called.write_all(b"hello").unwrap();
    drop(called);
    let mut received = String::new();
    caller.read_to_string(&mut received).unwrap();
    assert_eq!(received, "hello");
    match from {
        SocketAddr::V4(from) => *from.ip(),
        SocketAddr::V6(from) => panic!("{from}"),
    }
}

/// Returns the bridges and veth interfaces in this thread's network namespace.
fn interfaces() -> Vec<String> {
    let text = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let names = text.lines().filter_map(|line| line.split_once(':'));
    let names = names.map(|(name, _)| name.trim().to_owned());
    names.filter(|name| name.starts_with("stoa")).collect()
}

/// Returns the run directories that an agent has left behind.
fn leftover_runs(data: &Path) -> Vec<String> {
    let entries = fs::read_dir(data.join("networks")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name != "key").collect()
}

pub(crate) fn a_published_port_leads_to_its_run() {
    in_own_namespace(|data| {
        let executors = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let own = executors.local_addr().unwrap().port();
        let options = NetworkOptions {
            executor_port: Some(own),
            ..NetworkOptions::default()
        };
        let networks = NetworkManager::standalone(data, options).unwrap();
        let web = attach(&networks, "web", NetworkMode::Bridge, &[port(8080, 80)]).unwrap();
        let other = attach(&networks, "other", NetworkMode::Bridge, &[]).unwrap();
        let gateway = web.gateway.unwrap();
        let server = inside(&web, || TcpListener::bind(("0.0.0.0", 80)).unwrap());

        // From the host, via loopback and via the run's own address.
        connect_and_accept(([127, 0, 0, 1], 8080), &server);
        connect_and_accept((web.address.unwrap(), 80), &server);
        // From another run via both addresses, and from the run itself.
        inside(&other, || connect_and_accept((gateway, 8080), &server));
        let from = inside(&other, || {
            connect_and_accept((web.address.unwrap(), 80), &server)
        });
        assert_eq!(other.address.unwrap(), from);
        inside(&web, || connect_and_accept((gateway, 8080), &server));
        // A run can reach the agent's executor API, although that listens on loopback.
        inside(&other, || connect_and_accept((gateway, own), &executors));

        let refused = attach(&networks, "late", NetworkMode::Bridge, &[port(8080, 1)]);
        let refused = refused.unwrap_err();
        assert!(
            refused.contains("port 8080/tcp: it is in use by another task"),
            "{refused}"
        );

        // Unprivileged users may bind any port in their run.
        let first = || fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").unwrap();
        assert_eq!(inside(&web, first).trim(), "0");

        // A run that is stopped during network setup leaves nothing behind.
        block_on(async {
            let pod = RunContainers {
                network: NetworkMode::Bridge,
                ..RunContainers::default()
            };
            let stopped = id("stopped");
            let attaching = networks.attach(&stopped, &pod, &[]).now_or_never();
            assert!(attaching.is_none());
            networks.release(&stopped).await.unwrap();
        });

        let hosts = fs::read_to_string(&web.files["/etc/hosts"]).unwrap();
        assert!(hosts.contains("\tweb\n"), "{hosts}");
        assert_eq!(interfaces().len(), 3, "the bridge and two veth pairs");
        for name in ["web", "web", "other", "never"] {
            block_on(networks.release(&id(name))).unwrap();
        }
        assert_eq!(interfaces(), [""; 0]);
        assert_eq!(leftover_runs(data), [""; 0]);
    });
}

pub(crate) fn datagrams_that_were_early_reach_the_run_later() {
    in_own_namespace(|data| {
        let networks = NetworkManager::standalone(data, NetworkOptions::default()).unwrap();
        // The first run activates connection tracking.
        attach(&networks, "first", NetworkMode::Bridge, &[]).unwrap();
        let caller = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let send = || caller.send_to(b"hello", (Ipv4Addr::LOCALHOST, 5353));
        send().unwrap();
        let open = ContainerPort {
            protocol: Some("UDP".to_owned()),
            ..port(5353, 53)
        };
        let run = attach(&networks, "run", NetworkMode::Bridge, &[open]).unwrap();
        let server = inside(&run, || UdpSocket::bind(("0.0.0.0", 53)).unwrap());
        server.set_nonblocking(true).unwrap();
        let length = super::wait::until(|| {
            send().map_err(|e| e.to_string())?;
            server.recv(&mut [0; 9]).map_err(|e| e.to_string())
        });
        assert_eq!(length, 5);
        for name in ["first", "run"] {
            block_on(networks.release(&id(name))).unwrap();
        }
    });
}

pub(crate) fn bandwidth_is_limited_in_both_directions() {
    in_own_namespace(|data| {
        let networks = NetworkManager::standalone(data, NetworkOptions::default()).unwrap();
        let mut pod = RunContainers {
            network: NetworkMode::Bridge,
            ..RunContainers::default()
        };
        (pod.bandwidth.ingress, pod.bandwidth.egress) = (Some(800_000), Some(800_000));
        let run = block_on(networks.attach(&id("slow"), &pod, &[])).unwrap();
        let listener = inside(&run, || {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap()
        });
        let outer = TcpStream::connect((run.address.unwrap(), 80)).unwrap();
        let inner = listener.accept().unwrap().0;
        for (mut from, mut to) in [(&outer, &inner), (&inner, &outer)] {
            // At 100 kB/s, after a burst of 32 KiB.
            let (began, mut bytes) = (std::time::Instant::now(), vec![0; 80_000]);
            thread::scope(|scope| {
                scope.spawn(move || from.write_all(&vec![1; 80_000]).unwrap());
                to.read_exact(&mut bytes).unwrap();
            });
            assert!(began.elapsed() > Duration::from_millis(400));
        }
    });
}

pub(crate) fn networks_outlive_their_agent() {
    in_own_namespace(|data| {
        let open = || NetworkManager::standalone(data, NetworkOptions::default()).unwrap();
        let first = open();
        let web = attach(&first, "web", NetworkMode::Bridge, &[port(8080, 80)]).unwrap();
        let server = inside(&web, || TcpListener::bind(("0.0.0.0", 80)).unwrap());
        drop(first);
        connect_and_accept(([127, 0, 0, 1], 8080), &server);

        let second = open();
        connect_and_accept(([127, 0, 0, 1], 8080), &server);
        let other = attach(&second, "other", NetworkMode::Bridge, &[]).unwrap();
        assert_ne!(other.address, web.address);
        assert_eq!(other.gateway, web.gateway);
        for name in ["web", "other"] {
            block_on(second.release(&id(name))).unwrap();
        }
        assert_eq!(interfaces(), [""; 0]);
    });
}

pub(crate) fn removal_spares_the_other_agents() {
    in_own_namespace(|data| {
        let other = data.with_extension("other");
        let start = |dir: &Path, outside| {
            let networks = NetworkManager::standalone(dir, NetworkOptions::default()).unwrap();
            attach(&networks, "web", NetworkMode::Bridge, &[port(outside, 80)]).unwrap()
        };
        let runs = [start(data, 8080), start(&other, 8081)];
        let servers = runs.map(|run| inside(&run, || TcpListener::bind(("0.0.0.0", 80)).unwrap()));
        for _ in 0..2 {
            remove_all(data).unwrap();
            assert_eq!(interfaces().len(), 2, "the other bridge and its veth pair");
            assert_eq!(leftover_runs(data), [""; 0]);
        }
        connect_and_accept(([127, 0, 0, 1], 8081), &servers[1]);
        let freed = TcpListener::bind(("127.0.0.1", 8080)).unwrap();
        connect_and_accept(([127, 0, 0, 1], 8080), &freed);
        remove_all(&other).unwrap();
        assert_eq!(interfaces(), [""; 0]);
    });
}

pub(crate) fn agents_of_one_host_have_bridges_of_their_own() {
    in_own_namespace(|data| {
        let open = |name: &str| {
            NetworkManager::standalone(&data.with_extension(name), NetworkOptions::default())
        };
        let (one, two) = (open("one").unwrap(), open("two").unwrap());
        let here = attach(&one, "here", NetworkMode::Bridge, &[]).unwrap();
        let there = attach(&two, "there", NetworkMode::Bridge, &[port(8081, 80)]).unwrap();
        assert_ne!(here.gateway, there.gateway);
        let server = inside(&there, || TcpListener::bind(("0.0.0.0", 80)).unwrap());
        inside(&here, || {
            connect_and_accept((here.gateway.unwrap(), 8081), &server)
        });
        block_on(one.release(&id("here"))).unwrap();
        connect_and_accept(([127, 0, 0, 1], 8081), &server);
        block_on(two.release(&id("there"))).unwrap();
        assert_eq!(interfaces(), [""; 0]);
    });
}

/// Writes a CNI plugin that logs its input, and returns an address or an error.
fn write_plugin(dir: &Path) -> NetworkOptions {
    fs::create_dir_all(dir).unwrap();
    let script = format!(
        "#!/bin/sh\necho $CNI_COMMAND $CNI_CONTAINERID $CNI_IFNAME >> {}/calls\ninput=$(cat)\n\
         case $CNI_COMMAND$input in ADD*'\"full\":true'*) echo '{{\"msg\": \"no free address\"}}'; exit 1;; esac\n\
         echo '{{\"cniVersion\": \"1.0.0\", \"ips\": [{{\"address\": \"10.5.0.2/24\"}}]}}'\n",
        dir.display()
    );
    fs::write(dir.join("made-up"), script).unwrap();
    fs::set_permissions(dir.join("made-up"), Permissions::from_mode(0o755)).unwrap();
    for (name, full) in [("lab", false), ("crowded", true)] {
        let config = format!(
            r#"{{"cniVersion": "1.0.0", "name": "{name}", "plugins": [{{"type": "made-up", "full": {full}}}]}}"#
        );
        fs::write(dir.join(format!("{name}.conflist")), config).unwrap();
    }
    NetworkOptions {
        cni_configs: dir.to_owned(),
        cni_plugins: vec![PathBuf::from("/nowhere"), dir.to_owned()],
        ..NetworkOptions::default()
    }
}

pub(crate) fn plugins_make_and_remove_a_network() {
    in_own_namespace(|data| {
        let dir = data.with_extension("cni");
        let networks = NetworkManager::standalone(data, write_plugin(&dir)).unwrap();
        let network = |name: &str| NetworkMode::Cni(name.to_owned());
        let run = attach(&networks, "run", network("lab"), &[]).unwrap();
        assert_eq!(run.address, Some([10, 5, 0, 2].into()));
        block_on(networks.release(&id("run"))).unwrap();
        let calls = fs::read_to_string(dir.join("calls")).unwrap();
        assert_eq!(calls, "ADD run.0 eth0\nDEL run.0 eth0\n");

        let refusals = [
            (network("lab"), vec![port(1, 1)], "cannot publish ports"),
            (
                network("crowded"),
                vec![],
                "made-up failed: no free address",
            ),
            (network("home"), vec![], "there are crowded, lab"),
        ];
        for (network, ports, wanted) in refusals {
            let refused = attach(&networks, "next", network, &ports).unwrap_err();
            assert!(refused.contains(wanted), "{refused}");
        }
    });
}
