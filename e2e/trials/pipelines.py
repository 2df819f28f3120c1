#!/usr/bin/env python3
"""Measures Python functions beside HyperQueue and Dask, and `stoa run --send` beside `tar`. Needs root.

Each system has 16 slots, is warmed up by 64 calls, and runs alone. Stoa's work is that of a tenant's user. The time
runs from the submission until this program has every result, and the results are checked. In the pipeline, the second
step of an item starts once its first has ended. HyperQueue returns no values, so its functions write files.

Run this with an interpreter that has the dependencies of `stoa-framework`. Stoa and HyperQueue start `--host-python`
for each call. Dask keeps its interpreters.
"""
import argparse
import importlib
import json
import os
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import as_completed
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from local_cluster import Cluster, local_cluster

PACKAGE = Path(__file__).resolve().parents[2] / "controllers/framework/python"
SLOTS = 16
ANN = ("--as", "ann", "-n", "lab")
SMALL_FILE_BYTES = 4096


class Workloads(NamedTuple):
    """Each takes the number of items, and returns their results in order."""

    functions: Callable[[int], list[int]]
    pipeline: Callable[[int], list[int]]


def square(number: int) -> int:
    return number * number


def increment(number: int) -> int:
    return number + 1


def write_square(number: int, path: str) -> None:
    with open(path, "w") as file:
        file.write(str(square(number)))


def increment_file(path: str) -> None:
    with open(path) as file:
        number = int(file.read())
    with open(path, "w") as file:
        file.write(str(increment(number)))


@contextmanager
def tenant_cluster(args: argparse.Namespace) -> Iterator[Cluster]:
    with local_cluster(args.stoa, f"--agent-resources=cpus={SLOTS};mem=8Gi") as cluster:
        cluster.stoa("create", "tenant", "lab", "--user=ann", "--uid=20417")
        yield cluster


@contextmanager
def stoa(args: argparse.Namespace) -> Iterator[Workloads]:
    sys.path.append(str(PACKAGE))
    with tenant_cluster(args) as cluster:
        kubeconfig = cluster.directory / "ann.kubeconfig"
        kubeconfig.write_text(cluster.stoa("auth", "kubeconfig", "ann", "-n", "lab"))
        os.environ["KUBECONFIG"] = str(kubeconfig)
        pool = importlib.import_module("stoa_framework").Executor(cpus=1, mem="128Mi", python=args.host_python)
        del os.environ["KUBECONFIG"]

        def pipeline(count: int) -> list[int]:
            firsts = [pool.submit(square, number) for number in range(count)]
            seconds = {first: pool.submit(increment, first.result()) for first in as_completed(firsts)}
            return [seconds[first].result() for first in firsts]

        with pool:
            yield Workloads(lambda count: list(pool.map(square, range(count))), pipeline)


@contextmanager
def hyperqueue(args: argparse.Namespace) -> Iterator[Workloads]:
    clusters = importlib.import_module("hyperqueue.cluster")
    python = importlib.import_module("hyperqueue.task.function").PythonEnv(python_bin=args.host_python)

    def run(client: Any, count: int, has_second_step: bool) -> list[int]:
        directory = Path(tempfile.mkdtemp(dir=root))
        env = {"PYTHONPATH": sysconfig.get_path("purelib")}
        job = importlib.import_module("hyperqueue").Job(default_workdir=directory, default_env=env)
        paths = [directory / str(number) for number in range(count)]
        for number, path in enumerate(paths):
            first = job.function(write_square, args=(number, str(path)))
            if has_second_step:
                job.function(increment_file, args=(str(path),), deps=[first])
        client.wait_for_jobs([client.submit(job)])
        return [int(path.read_text()) for path in paths]

    with tempfile.TemporaryDirectory() as root, clusters.LocalCluster(root, clusters.WorkerConfig(cores=SLOTS)) as cluster:
        client = cluster.client(python_env=python)
        yield Workloads(partial(run, client, has_second_step=False), partial(run, client, has_second_step=True))


@contextmanager
def dask(_: argparse.Namespace) -> Iterator[Workloads]:
    client_type = importlib.import_module("distributed").Client
    with client_type(n_workers=SLOTS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None) as client:

        def squares(count: int) -> Any:
            return client.map(square, range(count), pure=False)

        yield Workloads(
            lambda count: list(client.gather(squares(count))),
            lambda count: list(client.gather(client.map(increment, squares(count), pure=False))),
        )


SYSTEMS = {system.__name__: system for system in (stoa, hyperqueue, dask)}


def measure_system(args: argparse.Namespace) -> None:
    """Prints the seconds of each workload as the last line."""
    seconds = {}
    with SYSTEMS[args.system](args) as workloads:
        workloads.functions(4 * SLOTS)
        for name, workload, added in ("functions", workloads.functions, 0), ("pipeline", workloads.pipeline, 1):
            count = getattr(args, name)
            began = time.monotonic()
            results = workload(count)
            seconds[name] = time.monotonic() - began
            if results != [number * number + added for number in range(count)]:
                sys.exit(f"{args.system} has wrong results for the {name}")
    print(f"\n{json.dumps(seconds)}")


def functions(args: argparse.Namespace) -> None:
    rounds: dict[str, list[dict[str, float]]] = {system: [] for system in args.systems}
    for _ in range(args.rounds):
        for system, measured in rounds.items():
            python = sys.executable if system == "stoa" else args.peers_python
            printed = subprocess.check_output([python, "-B", *sys.argv, f"--system={system}"], text=True)
            measured.append(json.loads(printed.splitlines()[-1]))

    for workload in "functions", "pipeline":
        for system, measured in rounds.items():
            seconds = [one[workload] for one in measured]
            spread = f"{min(seconds):.2f} to {max(seconds):.2f}"
            print(f"{workload} of {getattr(args, workload)} items, {system}: {median(seconds):.2f} s ({spread})", flush=True)


def tar_over_socket(source: Path, target: Path) -> float:
    target.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        began = time.monotonic()
        with socket.create_connection(listener.getsockname()) as sender, listener.accept()[0] as receiver:
            unpacking = subprocess.Popen(["tar", "-xf", "-", "-C", target], stdin=receiver.fileno())
            subprocess.run(["tar", "-cf", "-", "-C", source, "."], stdout=sender.fileno(), check=True)
    if unpacking.wait() != 0:
        sys.exit("tar has failed")
    return time.monotonic() - began


def measure_send(cluster: Cluster, count: int, size: int) -> None:
    source = cluster.directory / "source"
    for number in range(count):
        path = source / str(number // 100) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size))
    os.sync()
    label = f"{count} files of {size} bytes"
    print(f"{label}, tar over a socket: {tar_over_socket(source, cluster.directory / 'target'):.2f} s", flush=True)
    began = time.monotonic()
    os.sync()
    print(f"{label}, a sync after tar: {time.monotonic() - began:.2f} s", flush=True)

    for name in "first", "unchanged":
        command = [cluster.binary, *ANN, "run", name, "-d", "--send=.", "--", "find", ".", "-type", "f", "-size", f"{size}c"]
        env = os.environ | {"KUBECONFIG": str(cluster.directory / "admin.kubeconfig")}
        began = time.monotonic()
        subprocess.run(command, cwd=source, env=env, check=True, stdout=subprocess.DEVNULL)
        uploaded = time.monotonic() - began
        cluster.stoa(*ANN, "wait", f"task/{name}", "--for=condition=Complete", "--timeout=10min")
        print(f"{label}, --send, {name}: {uploaded:.2f} s, and {time.monotonic() - began:.2f} s until its run has ended")
        if len(cluster.stoa(*ANN, "logs", name).splitlines()) != count:
            sys.exit("the run has not got all files")


def send(args: argparse.Namespace) -> None:
    for count, size in (args.files, SMALL_FILE_BYTES), (1, args.megabytes * 1_000_000):
        with tenant_cluster(args) as cluster:
            # Outside the cluster's directory, `stoa` does not find it by itself.
            (cluster.directory / "admin.kubeconfig").symlink_to(next(cluster.directory.glob("*/kubeconfig")))
            measure_send(cluster, count, size)


def main() -> None:
    parts = {part.__name__: part for part in (functions, send)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stoa", type=os.path.abspath, help="the binary")
    parser.add_argument("--peers-python", default=sys.executable, help="has `hyperqueue` and `dask[distributed]`")
    parser.add_argument("--host-python", default="/usr/bin/python3", help="of the same version; any user can run it")
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--functions", type=int, default=5000, help="the number of single calls")
    parser.add_argument("--pipeline", type=int, default=1000, help="the number of items that pass two steps")
    parser.add_argument("--rounds", type=int, default=1, help="in which the systems alternate")
    parser.add_argument("--files", type=int, default=10_000, help="the number of small files to send")
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the large file to send")
    parser.add_argument("--system", choices=SYSTEMS, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.system:
        return measure_system(args)
    for name in args.parts:
        parts[name](args)
    return None


if __name__ == "__main__":
    main()
