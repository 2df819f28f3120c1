"""One cluster of breadth.py, and the measurement of one operation on it."""
import argparse
import asyncio
import json
import os
import random
import shlex
import socket
import string
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from local_cluster import (
    Cluster,
    Json,
    connect,
    local_cluster,
    server_address,
)

USUAL, LARGE = 1, 10
FAR = ", far"
PEER = "Kubernetes: kubectl"
TENANT = "lab"
TENANT_UID = 20417
AGENTS = 100
ONE_WAY_DELAY_S = 0.01
# The server counts as idle once it uses less than this share of a CPU.
IDLE_SHARE = 0.15


class Cost(NamedTuple):
    """The CPU time of the server includes its work afterwards. That of the agent excludes supervisors and commands."""

    wall_s: float
    client_s: float
    server_s: float
    agent_s: float
    client_mb: float

    def cpu_s(self) -> float:
        return self.client_s + self.server_s + self.agent_s


class OperationError(Exception):
    pass


class Run:
    """The operations of one size and seed. Commands run in `directory`, as the user of `kubeconfig`."""

    def __init__(self, args: argparse.Namespace, factor: int, seed: int, directory: Path, stack: ExitStack) -> None:
        self.args, self.factor, self.directory, self.stack = args, factor, directory, stack
        self.random = random.Random(seed)
        self.namespace = TENANT
        self.kubeconfig = self.admin_kubeconfig = self.far_kubeconfig = directory / "kubeconfig"
        self.cluster: Cluster | None = None
        self.server_pid = self.agent_pid = 0
        self.has_nodes = False
        self.costs: dict[str, Cost] = {}
        self.failures: list[str] = []

    def size(self, usual: int) -> int:
        return max(1, round(usual * self.factor * float(self.args.scale)))

    def word(self, longest: int = 12) -> str:
        return "".join(self.random.choices(string.ascii_lowercase, k=self.random.randint(4, longest)))

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def write_manifests(self, name: str, objects: Iterable[Json]) -> None:
        # kubectl takes a file that starts with a brace for JSON, which has no separators.
        self.write(name, "".join(f"---\n{json.dumps(one)}\n" for one in objects))

    def tools(self) -> list[str]:
        """Returns the programs that take kubectl's command lines here."""
        if not self.cluster:
            return [PEER]
        return ["stoa"] if self.args.no_kubectl else ["stoa", "kubectl"]

    def shell(self, line: str, kubeconfig: Path | None = None, codes: Iterable[int] = (0,)) -> tuple[float, float]:
        """Runs a command line. Returns its CPU time and its peak memory in MB."""
        path = f"{self.directory / 'bin'}:{os.environ['PATH']}"
        env = os.environ | {"KUBECONFIG": str(kubeconfig or self.kubeconfig), "HOME": str(self.directory), "PATH": path}
        command = ["timeout", "--signal=KILL", str(self.args.timeout), "sh", "-c", line.replace(PEER, "kubectl")]
        # A child starts with the peak memory of this process, so reset that.
        Path("/proc/self/clear_refs").write_text("5")
        with tempfile.TemporaryFile("w+") as errors:
            quiet = subprocess.DEVNULL
            child = subprocess.Popen(command, cwd=self.directory, env=env, stdin=quiet, stdout=quiet, stderr=errors)
            _, status, used = os.wait4(child.pid, 0)
            child.returncode = os.waitstatus_to_exitcode(status)
            if child.returncode not in codes:
                errors.seek(0)
                raise OperationError(f"`{line}` has exited with {child.returncode}: {errors.read()[-300:].strip()}")
        return used.ru_utime + used.ru_stime, used.ru_maxrss / 1e3

    def as_administrator(self, line: str) -> None:
        self.shell(line, self.admin_kubeconfig)

    def command(self, line: str, note: str = "", *, far: bool = False, codes: Iterable[int] = (0,), **words: object) -> None:
        """Times a command line. `words` fill its placeholders, which stay in the row's name."""
        filled = line
        for name, word in words.items():
            filled = filled.replace(name, str(word))
        kubeconfig = self.far_kubeconfig if far else self.kubeconfig
        name = ", ".join(filter(None, [line, note])) + (FAR if far else "")
        self.measure(name, lambda: self.shell(filled, kubeconfig, codes))

    def administer(self, line: str) -> None:
        """Times a command line that a tenant's user may not run."""
        filled = line.replace("NAMESPACE", self.namespace)
        self.measure(f"{line}, as an administrator", lambda: self.shell(filled, self.admin_kubeconfig))

    def near_and_far(self, line: str) -> None:
        """Times a command line that changes nothing."""
        for far in self.links():
            self.command(line, far=far)

    def links(self) -> list[bool]:
        """Returns the values of `far` to time."""
        return [False, True] if self.cluster else [False]

    def call(self, name: str, action: Callable[[], object]) -> None:
        """Times a function of this program."""

        def used() -> tuple[float, float]:
            before = time.thread_time()
            action()
            return time.thread_time() - before, 0

        self.measure(name, used)

    def measure(self, name: str, action: Callable[[], tuple[float, float]]) -> None:
        self.wait_until_idle()
        server_s, agent_s, began = cpu_s(self.server_pid), cpu_s(self.agent_pid), time.monotonic()
        try:
            client_s, client_mb = action()
        except (OSError, OperationError) as error:
            self.failures.append(f"x{self.factor} {name}: {error}")
            print(self.failures[-1], file=sys.stderr)
            return
        wall_s = time.monotonic() - began

        self.wait_until_idle()
        cost = Cost(wall_s, client_s, cpu_s(self.server_pid) - server_s, cpu_s(self.agent_pid) - agent_s, client_mb)
        self.costs[name] = cost
        print(f"x{self.factor} {name}:", *(f"{value:.2f}" for value in cost), file=sys.stderr)

    def wait_until_idle(self) -> None:
        interval_s, deadline = 0.05, time.monotonic() + self.args.timeout
        while self.server_pid and time.monotonic() < deadline:
            before = cpu_s(self.server_pid)
            time.sleep(interval_s)
            if cpu_s(self.server_pid) - before < IDLE_SHARE * interval_s:
                return

    def connect(self) -> HTTPSConnection:
        return connect(self.kubeconfig, self.args.timeout)

    def request(self, name: str, connection: HTTPConnection, path: str, body: str | None = None, **headers: str) -> None:
        """Times a request, and drops the response."""

        def fetch() -> None:
            connection.request("GET" if body is None else "POST", path, body, {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            if response.status >= 300:
                raise OperationError(f"{response.status} {response.read(200)!r}")
            while response.read(1 << 20):
                pass

        with closing(connection):
            self.call(name, fetch)

    def use_simulated_nodes(self) -> None:
        """From now on, Pods are bound only to nodes that run nothing."""
        if self.has_nodes:
            return
        self.has_nodes = True
        if self.cluster:
            self.as_administrator("stoa cordon a1")
        else:
            self.stack.callback(self.as_administrator, "kubectl delete nodes --all --wait=false")
        program = self.args.stoa.resolve().with_name("stoa-e2e")
        command = [program, "simulate-nodes", self.admin_kubeconfig, f"--nodes={self.size(AGENTS)}"]
        nodes = subprocess.Popen([*command, *([] if self.cluster else ["--kubernetes"])], stdout=subprocess.PIPE)
        self.stack.enter_context(nodes)
        self.stack.callback(nodes.kill)
        if not nodes.stdout or not nodes.stdout.readline():
            sys.exit("the simulated nodes have not started")


def cpu_s(pid: int) -> float:
    # This is the id that clock_getcpuclockid(3) returns. /proc has only hundredths of a second.
    return time.clock_gettime((~pid << 3) | 2) if pid else 0


async def forward_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    loop = asyncio.get_running_loop()

    def write(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    with suppress(OSError):
        while data := await reader.read(1 << 18):
            loop.call_later(ONE_WAY_DELAY_S, write, data)
    loop.call_later(ONE_WAY_DELAY_S, writer.close)


def start_far_link(target: str) -> str:
    """Returns an address that forwards to `target` with a delay in each direction."""
    listener = socket.create_server(("127.0.0.1", 0))

    async def serve_one(target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, port = target.rsplit(":", 1)
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        server_reader, server_writer = await asyncio.open_connection(host, port)
        await asyncio.gather(forward_late(reader, server_writer), forward_late(server_reader, writer))

    async def serve() -> None:
        await (await asyncio.start_server(partial(serve_one, target), sock=listener)).serve_forever()

    Thread(target=asyncio.run, args=[serve()], daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def on_stoa(args: argparse.Namespace, factor: int, seed: int) -> Iterator[Run]:
    with local_cluster(str(args.stoa), "--agent-resources=cpus=16;mem=16Gi") as cluster, ExitStack() as stack:
        run = Run(args, factor, seed, cluster.directory / "work", stack)
        run.cluster, run.admin_kubeconfig = cluster, cluster.directory / "stoa-data/kubeconfig"
        run.server_pid, run.agent_pid = (
            int(subprocess.check_output(["pgrep", "--full", f" {role} .*{cluster.directory}"])) for role in ("server", "agent")
        )

        # Only the limits on the number of objects differ from a tenant's defaults.
        limits = "--max-objects=100000", "--quota=pods=100000"
        cluster.stoa("create", "tenant", TENANT, "--user=ann", f"--uid={TENANT_UID}", *limits)
        kubeconfig = cluster.stoa("auth", "kubeconfig", "ann", "-n", TENANT)
        run.write("kubeconfig", kubeconfig)
        near = server_address(run.kubeconfig)
        run.write("far.kubeconfig", kubeconfig.replace(near, start_far_link(near)))
        run.far_kubeconfig = run.directory / "far.kubeconfig"

        (run.directory / "bin").mkdir()
        (run.directory / "bin/stoa").symlink_to(cluster.binary)
        run.shell("stoa run --rm -- true && kubectl get pods")
        yield run


@contextmanager
def on_peer(args: argparse.Namespace, factor: int, seed: int) -> Iterator[Run]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        run = Run(args, factor, seed, Path(directory), stack)
        run.namespace = f"{TENANT}-{seed}-{factor}"
        run.shell(f"cp {shlex.quote(str(args.peer.resolve()))} kubeconfig")
        run.shell(f"kubectl create namespace {run.namespace} && kubectl config set-context --current --namespace {run.namespace}")
        yield run
