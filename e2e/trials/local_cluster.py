"""Starts the clusters of the trials and of `kubectl_lines`, and reads their processes."""
import base64
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

Json = dict[str, Any]
IMAGE_SCRIPT = Path(__file__).resolve().parent.parent / "images/image.sh"


class Cluster:
    """A cluster of `stoa up` in a directory."""

    def __init__(self, stoa: str, directory: Path) -> None:
        self.binary, self.directory = stoa, directory
        self.up_output = ""

    def stoa(self, *args: str, manifest: object = None) -> str:
        command = [self.binary, *args]
        return subprocess.check_output(command, cwd=self.directory, input=json.dumps(manifest), text=True)

    def build_image(self) -> str:
        layout = self.directory / "image"
        subprocess.run([IMAGE_SCRIPT, layout], check=True, stdout=subprocess.DEVNULL)
        return f"oci:{layout}:latest"


@contextmanager
def local_cluster(stoa: str, *flags: str) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(os.path.abspath(stoa), Path(directory))
        cluster.up_output = cluster.stoa("up", "-d", *flags)
        try:
            yield cluster
        finally:
            cluster.stoa("down")


@contextmanager
def single_server(stoa: str, directory: Path, *flags: str) -> Iterator[int]:
    """Runs a server without agents, and yields its pid. Its data and its `kubeconfig` are in the directory."""
    command = [stoa, "server", f"--data-dir={directory}", "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--log-level=error"]
    probe = [stoa, f"--kubeconfig={directory / 'kubeconfig'}", "get", "serviceaccount/default"]
    with subprocess.Popen([*command, *flags], env={"PATH": os.environ["PATH"]}) as server:
        try:
            wait((directory / "kubeconfig").exists)
            wait(lambda: subprocess.run(probe, check=False, capture_output=True).returncode == 0)
            yield server.pid
        finally:
            server.kill()


def wait(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            sys.exit("timed out")
        time.sleep(0.1)


def kubeconfig_field(kubeconfig: Path, name: str) -> str:
    found = re.search(rf'\b{name}"?: *"?([^\s",}}]+)', kubeconfig.read_text())
    return found[1] if found else sys.exit(f"{kubeconfig} has no {name}")


def server_address(kubeconfig: Path) -> str:
    return kubeconfig_field(kubeconfig, "server").removeprefix("https://")


def connect(kubeconfig: Path, timeout_s: float | None = None) -> HTTPSConnection:
    """Returns a connection to the API, with the kubeconfig's client certificate."""

    def pem(name: str) -> str:
        return base64.b64decode(kubeconfig_field(kubeconfig, f"{name}-data")).decode()

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cadata=pem("certificate-authority"))
    with tempfile.NamedTemporaryFile("w") as identity:
        print(pem("client-certificate"), pem("client-key"), sep="", file=identity, flush=True)
        tls.load_cert_chain(identity.name)
    return HTTPSConnection(server_address(kubeconfig), context=tls, timeout=timeout_s)


def cpu_ticks() -> tuple[int, int]:
    """Returns the host's busy time and all its time."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return sum(ticks) - ticks[3] - ticks[4], sum(ticks)


def anonymous_kb(pid: int) -> int:
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


def container(image: str, *command: str) -> Json:
    return {"name": "main", "image": image, "imagePullPolicy": "IfNotPresent", "command": command}


def job(name: str, image: str, completions: int, parallelism: int) -> Json:
    pod = {"restartPolicy": "Never", "containers": [container(image, "/bin/true")]}
    spec = {"completions": completions, "parallelism": parallelism, "template": {"spec": pod}}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec}
