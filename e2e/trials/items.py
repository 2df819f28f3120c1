#!/usr/bin/env python3
"""Follows docs/use/pipelines.md as a tenant's user, on three servers and two agents. Needs root.

Files with awkward names pass through three steps, from a directory that no run can read. Some fail, are corrected and
rerun. Then all results are fetched and checked. The same is done from Python, so run this with an interpreter that has
the dependencies of `stoa-framework`. With faults, the leader is killed and a host is lost for good during the first step.
"""
import argparse
import importlib
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from arrays import TENANT, FaultyCluster
from isolation import run_isolated
from local_cluster import wait
from pipelines import PACKAGE
from process_cluster import AGENTS, SERVERS

NAMES = ["a b", "it's", '"q"', "$(touch x)", "-n", "ü日本", "{}", "=1+1", "*", "a\nb", "a>b", "$(HOME)", "\\", "\t"]
BROKEN = "broken\n"
LOST_AGENT = "a2"
STEPS = {
    "align": 'mkdir out && grep -v broken < "$1" > out/hit',
    "call": 'cat < "$STOA_ITEM"',
    "merge": "echo merged",
}


def is_broken(index: int) -> bool:
    return index % 97 == 3


def create_inputs(count: int) -> dict[int, Path]:
    """Fills the current directory, and returns the file of each index."""
    Path("data").mkdir()
    paths = {index: Path(f"data/{NAMES[index % len(NAMES)]}{index}") for index in range(1, count + 1)}
    for index, path in paths.items():
        path.write_text(BROKEN if is_broken(index) else f"{index}\n")
    return paths


def inject_faults(cluster: FaultyCluster) -> None:
    cluster.kill_leader()
    cluster.halt(LOST_AGENT)
    cluster.stoa("delete", "agent", LOST_AGENT, "--wait=false")


def check(what: str, found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"{what} are wrong: {str(found)[:2000]}")


def shell(cluster: FaultyCluster, count: int, has_faults: bool) -> None:
    def stoa(*args: str) -> str:
        return subprocess.check_output([cluster.binary, *TENANT, *args], stdin=subprocess.DEVNULL, text=True)

    def runs(name: str, *filters: str) -> dict[int, str]:
        return {row["index"]: row["item"] for row in json.loads(stoa("runs", name, *filters, "-o=json"))["items"]}

    paths = create_inputs(count)
    Path("list").write_text("".join(f"{path}\0" for path in paths.values()))
    for name, code in STEPS.items():
        Path(name).write_text(f"#!/bin/sh\n{code}\n")
        Path(name).chmod(0o755)
    stoa("run", "align", "-d", "--cpus=1", "--each=list", "-0", "--send=.", "--", "./align", "{}")
    stoa("run", "call", "-d", "--cpus=1", "--after-each=align", "--", "./call", "{}")
    stoa("run", "merge", "-d", "--after=call", "--", "./merge")
    if has_faults:
        wait(lambda: int(stoa("get", "job/align", "-o=jsonpath={.status.succeeded}") or 0) > count / 10)
        inject_faults(cluster)

    check("the exit codes of wait", cluster.attempt(*TENANT, "wait", "merge").returncode, 1)
    broken = {index: str(path) for index, path in paths.items() if is_broken(index)}
    check("the failed items", runs("align", "--failed"), broken)
    for index in broken:
        paths[index].write_text(f"{index}\n")
    stoa("rerun", "align", "--send=.")
    stoa("wait", "merge")
    if has_faults:
        check("the exit codes of cp", cluster.attempt(*TENANT, "cp", "align:out", "../partial").returncode, 1)
        for name in "align", "call":
            if lost := runs(name, f"--host={LOST_AGENT}"):
                stoa("rerun", f"{name}_{','.join(map(str, lost))}")
                stoa("wait", "call")

    began = time.monotonic()
    stoa("cp", "align:out", "../results")
    print(f"  cp: {time.monotonic() - began:.2f} s", flush=True)
    expected = [f"{index}\n" for index in paths]
    check("the files", [Path(f"../results/{index}/out/hit").read_text() for index in paths], expected)
    check("the outputs", stoa("logs", "call", "--results"), "".join(expected))
    check("the last step's outputs", stoa("logs", "merge"), "merged\n")


def python(cluster: FaultyCluster, count: int, has_faults: bool) -> None:
    def align(name: str, text: str) -> tuple[str, int]:
        return name, int(text)

    paths = create_inputs(count)
    kubeconfig = cluster.directory / "ann.kubeconfig"
    kubeconfig.write_text(cluster.stoa("auth", "kubeconfig", "ann", "-n", "lab"))
    admin, os.environ["KUBECONFIG"] = os.environ["KUBECONFIG"], str(kubeconfig)
    sys.path.append(str(PACKAGE))
    pool = importlib.import_module("stoa_framework").Executor(cpus=1, python="/usr/bin/python3")
    os.environ["KUBECONFIG"] = admin

    with pool:
        futures = {index: pool.submit(align, str(path), path.read_text()) for index, path in paths.items()}
        if has_faults:
            futures[count // 10].exception()
            inject_faults(cluster)
        failed = {index: type(future.exception()) for index, future in futures.items() if future.exception()}
        check("the exceptions", failed, {index: ValueError for index in paths if is_broken(index)})
        for index in failed:
            futures[index] = pool.submit(align, str(paths[index]), str(index))
        pairs = [future.result() for future in futures.values()]
        called = list(pool.map(lambda pair: (pair[0], -pair[1]), pairs, chunksize=50))
        check("the results", called, [(str(path), -index) for index, path in paths.items()])
        check("the last step's results", pool.submit(len, called).result(), count)


def run_part(binary: str, part: Callable[[FaultyCluster, int, bool], None], count: int, has_faults: bool) -> None:
    directory = Path(tempfile.mkdtemp(prefix="stoa-items-", dir="/srv"))
    directory.chmod(0o755)
    print(f"{part.__name__}{' with faults' if has_faults else ''}, in {directory}", flush=True)
    os.environ["KUBECONFIG"] = str(directory / "s1/kubeconfig")
    (directory / "study").mkdir(mode=0o700)
    os.chdir(directory / "study")
    cluster = FaultyCluster(binary, directory)
    try:
        for name in *SERVERS, *AGENTS:
            cluster.restart(name, binary)
        cluster.stoa("create", "tenant", "lab", "--user=ann")
        began = time.monotonic()
        part(cluster, count, has_faults)
        print(f"  {count} items are right after {time.monotonic() - began:.0f} s", flush=True)
    finally:
        cluster.shut_down()
    shutil.rmtree(directory)


def main() -> None:
    parts = {part.__name__: part for part in (shell, python)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stoa", type=os.path.abspath, help="the binary")
    parser.add_argument("--items", type=int, default=5000)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--faults", nargs="+", choices=["no", "yes"], default=["no", "yes"])
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        run_isolated()
    for name, faults in itertools.product(args.parts, args.faults):
        run_part(args.stoa, parts[name], args.items, faults == "yes")


if __name__ == "__main__":
    main()
