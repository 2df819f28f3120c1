#!/usr/bin/env python3
"""Measures a tenant's arrays on 16 slots: a large one, one with slow indexes, and a neighbour's wait. Needs root.

The large array's indexes each print their number. All its rows and logs are checked.
"""
import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from local_cluster import Cluster, anonymous_kb, local_cluster, wait

ANN = ("--as", "ann", "-n", "lab")
SLOTS = 16
INDEX_SIZE = ("--cpus=1", "--mem=16Mi")


def timed(cluster: Cluster, label: str, *args: str) -> str:
    began = time.monotonic()
    printed = cluster.stoa(*args)
    print(f"{label}: {time.monotonic() - began:.2f} s", flush=True)
    return printed


def succeeded(cluster: Cluster, name: str) -> int:
    return int(cluster.stoa(*ANN, "get", f"job/{name}", "-o=jsonpath={.status.succeeded}") or 0)


def slow_indexes(cluster: Cluster, _: int) -> None:
    script = "if [ $((JOB_COMPLETION_INDEX / 16)) = 30 ]; then sleep 30; else sleep 0.01; fi"
    run = ("run", "uneven", *INDEX_SIZE, "--array=0-999", "--", "sh", "-c", script)
    timed(cluster, "1,000 indexes of 10 ms, of which 16 adjacent ones take 30 s", *ANN, *run)


def neighbour(cluster: Cluster, _: int) -> None:
    cluster.stoa("create", "tenant", "other", "--user=odo")
    cluster.stoa(*ANN, "run", "filling", "-d", *INDEX_SIZE, "--array=0-99999", "--", "sleep", "0.1")
    wait(lambda: succeeded(cluster, "filling") > SLOTS)
    for cpus in 1, 4:
        run = ("--as", "odo", "-n", "other", "run", f"--cpus={cpus}", "--", "true")
        timed(cluster, f"a second tenant's command with {cpus} CPUs", *run)
    cluster.stoa(*ANN, "cancel", "filling")


def server_pid(cluster: Cluster) -> int:
    return int(subprocess.check_output(["pgrep", "--full", f" server .*{cluster.directory}"], text=True))


def check_lines(printed: str, count: int, is_right: Callable[[int, str], bool]) -> None:
    lines = printed.splitlines()[:count]
    if len(lines) < count or not all(is_right(index, line) for index, line in enumerate(lines)):
        sys.exit(f"the {len(lines)} lines are not those of the first {count} indexes")


def large(cluster: Cluster, count: int) -> None:
    server = server_pid(cluster)
    before_kb = peak_kb = anonymous_kb(server)
    began = time.monotonic()
    cluster.stoa(*ANN, "run", "large", "-d", *INDEX_SIZE, f"--array=0-{count - 1}", "--", "printenv", "JOB_COMPLETION_INDEX")
    # The last hundredth is cancelled and rerun, so that the commands are timed on a busy array.
    while succeeded(cluster, "large") < count * 0.99:
        peak_kb = max(peak_kb, anonymous_kb(server))
        time.sleep(1)
    print(f"rate: {succeeded(cluster, 'large') / (time.monotonic() - began):.0f} a second", flush=True)
    if timed(cluster, "logs large_7", *ANN, "logs", "large_7") != "7\n":
        sys.exit("index 7 has another log")
    timed(cluster, "why", *ANN, "why", "job/large")
    timed(cluster, "cancel of one index", *ANN, "cancel", f"large_{count - 1}")
    timed(cluster, "cancel", *ANN, "cancel", "large")
    ended = int(cluster.stoa(*ANN, "get", "job/large", "-o=jsonpath={.status.completedIndexes}").split(",")[0].split("-")[1])
    if succeeded(cluster, "large") < count:
        cluster.stoa(*ANN, "rerun", "large")
        cluster.stoa(*ANN, "wait", "job/large", "--for=condition=Complete", "--timeout=10min")
    print(f"growth of the server's memory: {(max(peak_kb, anonymous_kb(server)) - before_kb) / 1000:.0f} MB")

    rows = timed(cluster, "runs", *ANN, "runs", "large", "--no-headers")
    check_lines(rows, ended, lambda index, line: line.startswith(f"large_{index} ") and " Finished " in line)
    logs = timed(cluster, "logs", *ANN, "logs", "large")
    # A run that was cancelled may have printed its line too.
    lines = "\n".join(dict.fromkeys(logs.splitlines()))
    check_lines(lines, count, lambda index, line: line == f"[large_{index}] {index}")
    if rows.count(" Finished ") != count:
        sys.exit("not every index has one success")
    print(f"{count} indexes have their rows and logs")


def main() -> None:
    parts = {part.__name__: part for part in (large, slow_indexes, neighbour)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa", type=Path, help="the binary")
    parser.add_argument("--indexes", type=int, default=1_000_000, help="of the large array")
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    args = parser.parse_args()
    with local_cluster(str(args.stoa), f"--agent-resources=cpus={SLOTS};mem=8Gi") as cluster:
        cluster.stoa("create", "tenant", "lab", "--user=ann", "--uid=20417")
        cluster.stoa(*ANN, "run", "--", "true")
        for name in args.parts:
            parts[name](cluster, args.indexes)


if __name__ == "__main__":
    main()
