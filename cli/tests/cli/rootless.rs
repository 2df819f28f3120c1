//! Containers under the `stoa up` of an ordinary user.
//!
//! As root, each test builds a host for that user in a network and a mount namespace. Any other user
//! tests what its own host offers.

use std::fs;

use rustix::process::geteuid;

use super::*;

/// An address of the host, outside the cluster.
const OUTSIDE: &str = "192.0.2.5";

/// Runs in new namespaces, with the test's directory, the binary and the user's line of
/// `/etc/subuid`. The namespaces last until its input ends.
const HOST: &str = r#"
cd "$0"; ip link set lo up
ip link add eth0 type veth peer name peer; ip address add 192.0.2.5/24 dev eth0
ip link set eth0 up; ip link set peer up; ip route add default via 192.0.2.1
mkdir -p /dev/net; mount -t tmpfs tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200
echo "$2" > ids; for file in /etc/subuid /etc/subgid; do [ ! -e $file ] || mount --bind ids $file; done
rm stoa; touch stoa; mount --bind "$1" stoa
echo outside > index.html; busybox httpd -f -p 192.0.2.5:80 & trap "kill $!" EXIT
chown 65534:65534 .; echo ready; cat
"#;

/// A directory with a cluster, and the user who runs it.
struct UserHost {
    dir: tempfile::TempDir,
    /// The process that holds the namespaces, if the test runs as root.
    namespaces: Option<Child>,
}

impl UserHost {
    fn new(subordinate_ids: &str) -> Self {
        let is_root = geteuid().is_root();
        let (dir, binary) = (
            tempfile::tempdir_in("/tmp").unwrap(),
            env!("CARGO_BIN_EXE_stoa"),
        );
        std::os::unix::fs::symlink(binary, dir.path().join("stoa")).unwrap();
        let image = Path::new(env!("CARGO_MANIFEST_DIR")).join("../e2e/images/image.sh");
        assert!(
            Command::new(image)
                .arg(dir.path().join("image"))
                .status()
                .unwrap()
                .success()
        );
        let namespaces = is_root.then(|| {
            let mut host = Command::new("unshare");
            host.args(["-nm", "sh", "-ec", HOST])
                .arg(dir.path())
                .args([binary, subordinate_ids]);
            let mut host = host
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let ready = BufReader::new(host.stdout.as_mut().unwrap()).lines().next();
            assert_eq!(ready.unwrap().unwrap(), "ready");
            host
        });
        Self { dir, namespaces }
    }

    /// Runs a script as the user.
    fn try_run(&self, script: &str) -> CliOutput {
        let prefix = self.namespaces.as_ref().map(|host| {
            format!(
                "nsenter -n -m -t {} setpriv --reuid 65534 --regid 65534 --clear-groups",
                host.id()
            )
        });
        let script = format!("cd \"$HOME\"; PATH=$HOME:/usr/bin:/bin; {script}");
        let mut command = Command::new("env");
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.dir.path());
        command
            .args(prefix.unwrap_or_default().split_whitespace())
            .args(["sh", "-ec", &script]);
        captured(&command.stdin(Stdio::null()).output().unwrap())
    }

    fn run(&self, script: &str) -> String {
        let said = self.try_run(script);
        assert_eq!(said.code, Some(0), "{script}: {}{}", said.out, said.err);
        said.out.trim().to_owned()
    }

    /// Repeats a script until it prints `wanted`.
    fn wait_for(&self, script: &str, wanted: &str) {
        let start = Instant::now();
        loop {
            let said = self.try_run(script);
            if said.out.trim() == wanted {
                return;
            }
            let why = || self.try_run("stoa why").out;
            assert!(
                start.elapsed() < TIMEOUT * 2,
                "{script}: {}{}{}",
                said.out,
                said.err,
                why()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Starts a cluster with `rootless.yaml`, and checks every way to its Pods. Returns what `up` printed.
    fn start_and_check(&self) -> String {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = free.local_addr().unwrap().port().to_string();
        let manifests = include_str!("rootless.yaml").replace("IMAGE", "'app:1'");
        fs::write(
            self.dir.path().join("app.yaml"),
            manifests.replace("HOST_PORT", &port),
        )
        .unwrap();
        let banner = self.run("stoa up --detach");
        self.run("tar -C image -c . | stoa image load --name app:1 -");
        drop(free);
        self.run("stoa apply -f app.yaml");

        let uid = self.run("id -u");
        self.wait_for(&from_pod("web"), "sesame");
        self.wait_for(&from_pod("process"), &uid);
        let ingress = banner
            .lines()
            .find_map(|line| line.strip_prefix("  ingress "));
        let ingress = ingress
            .and_then(|urls| urls.split_whitespace().next())
            .unwrap();
        let service = "$(stoa get service/web -o jsonpath='{.spec.clusterIP}'):8780";
        for url in [ingress, service, &format!("127.0.0.1:{port}")] {
            self.wait_for(&format!("busybox wget -qO- {url}"), "sesame");
        }
        assert_eq!(self.run("stoa exec web -- id -u"), "1000");
        assert_eq!(self.run("stoa exec process -- id -u"), uid);
        assert_eq!(self.run("stoa run --image app:1 -- id -u"), "0");
        banner
    }

    fn delete_and_check(&self) {
        self.run("stoa down --delete-data; test ! -e stoa-data");
        let in_directory = "cd /; ls -l /proc/[0-9]*/cwd 2>&1 | grep -c \"$HOME\" || true";
        self.wait_for(in_directory, "0");
    }
}

impl Drop for UserHost {
    fn drop(&mut self) {
        self.try_run("stoa down --delete-data");
        let _ended = self.namespaces.as_mut().map(Child::wait);
    }
}

/// Returns the script that prints a page as the Pod `client` sees it, or else `failed`.
fn from_pod(host: &str) -> String {
    format!("stoa exec client -c client -- sh -c \"timeout 2 wget -qO- {host} || echo failed\"")
}

#[test]
#[ignore = "system tier: needs user namespaces, busybox"]
fn images_run_with_nothing_installed() {
    let host = UserHost::new("");
    let banner = host.start_and_check();
    if host.namespaces.is_some() {
        assert!(
            banner.contains("cannot switch users; give this user ranges"),
            "{banner}"
        );
        assert!(host.run("stoa why pod/web").contains("install newuidmap"));
    }
    host.delete_and_check();
}

#[test]
#[ignore = "system tier: needs root, user namespaces, busybox, newuidmap, pasta"]
fn subordinate_ids_policies_and_restarts_work() {
    let host = UserHost::new("65534:200000:65536");
    host.start_and_check();
    assert_eq!(
        host.run("stoa exec client -c client -- su web -c 'id -u'"),
        "1000"
    );
    host.wait_for(&from_pod(OUTSIDE), "outside");
    host.wait_for(&from_pod("host.stoa.internal"), "outside");
    check_mounted_source(&host);
    // The host's loopback interface is reached only through Services.
    assert_eq!(host.run(&from_pod("169.254.77.2:7440/console/")), "failed");

    let address = "$(stoa get pod/web -o jsonpath='{.status.podIP}')";

    host.wait_for(&from_pod(address), "sesame");
    let deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {matchLabels: {app: web}}}}";
    host.run(&format!("echo '{deny}' | stoa apply -f -"));
    host.wait_for(&from_pod(address), "failed");
    assert_eq!(host.run(&from_pod("web")), "failed");
    host.run("stoa delete networkpolicy deny");

    // Pods outlive their agent, which forwards their ports again.
    let agent = "pgrep -f \"^$HOME/stoa agent\"";
    host.run(&format!("kill -9 $({agent})"));
    host.wait_for(&from_pod("process"), "65534");
    assert_eq!(host.run(&from_pod("web")), "sesame");

    // The claim outlives a cluster that is killed.
    host.run(&format!(
        "kill -STOP $(cat stoa-data/pid); kill -9 $({agent}) $(cat stoa-data/pid)"
    ));
    host.run("stoa down; stoa up --detach");
    host.wait_for(&format!("{} | cut -c -12", from_pod("web")), "sesamesesame");
    // No restart of the cluster counts as a crash.
    host.wait_for("stoa why", "No problems found in namespace default.");
    let ends = "stoa get pod/client -o jsonpath='{..lastState.terminated.reason}'";
    assert_eq!(host.run(ends), "AgentStopped AgentStopped");

    host.run("kill -9 $(pgrep -xf \"$HOME/stoa rootless\")");
    host.wait_for("grep -c 'namespaces has exited' stoa-data/logs/up.log", "1");
    host.delete_and_check();
}

/// A container with the user's UID writes the project as the user, and does not see the cluster in it.
fn check_mounted_source(host: &UserHost) {
    let script = "id -u; touch /app/made; chown 65534 /app/made; ls -A /app/stoa-data";
    let run =
        format!("stoa run --rm --image app:1 -u $(id -u):$(id -g) -v .:/app -- sh -ec '{script}'");
    assert_eq!(host.run(&run), "65534");
    assert_eq!(host.run("stat -c %u:%g made"), "65534:65534");
}
