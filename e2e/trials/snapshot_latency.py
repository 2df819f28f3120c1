#!/usr/bin/env python3
"""Compares the p99 of writes during scheduled snapshots with that between them, and fails if it more than doubles.

One server, so that no other replica hides a delay, and one client that patches ConfigMaps of 1 KB without a pause.
"""
import argparse
import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from local_cluster import connect, local_cluster

PATH = "/api/v1/namespaces/default/configmaps"
LOADERS = 16


class Client:
    def __init__(self, data_dir: Path) -> None:
        self.connection = connect(data_dir.parent / "kubeconfig", 60)

    def write(self, method: str, path: str, body: object) -> None:
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, path, json.dumps(body), {"Content-Type": media})
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            sys.exit(text)


def load(data_dir: Path, objects: int, first: int) -> None:
    client = Client(data_dir)
    for n in range(first, objects, LOADERS):
        client.write("POST", PATH, {"metadata": {"name": f"o{n}"}, "data": {"text": os.urandom(300).hex()}})


def measure(data_dir: Path, objects: int, snapshots: int, interval: int) -> dict[bool, list[float]]:
    """Returns the latencies in ms, by whether a snapshot was being written or verified."""
    client, part = Client(data_dir), data_dir / "snapshots/.s1.part"
    latencies: dict[bool, list[float]] = {False: [], True: []}
    before = set(part.parent.glob("*.stoa"))
    end, n = time.monotonic() + (snapshots + 0.5) * interval, 0
    while time.monotonic() < end:
        n += 1
        was_saving, began = part.exists(), time.monotonic()
        client.write("PATCH", f"{PATH}/o{n % objects}", {"data": {"n": str(n)}})
        took_ms = (time.monotonic() - began) * 1e3
        latencies[was_saving or part.exists()].append(took_ms)
    saved = set(part.parent.glob("*.stoa")) - before
    if len(saved) < snapshots or min(map(len, latencies.values())) < 100:
        sys.exit(f"too few samples, with {len(saved)} snapshots: raise --interval or --objects")
    print(f"{len(saved)} snapshots of {objects} objects, {max(saved).stat().st_size / 1e6:.0f} MB each")
    return latencies


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa")
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--snapshots", type=int, default=3)
    parser.add_argument("--interval", type=int, default=60, help="seconds")
    args = parser.parse_args()
    os.environ["STOA_SNAPSHOT_INTERVAL"] = f"{args.interval}s"
    with local_cluster(args.stoa, "--agents", "0") as cluster:
        data_dir = next(cluster.directory.glob("*/s1"))
        with ThreadPoolExecutor(LOADERS) as pool:
            list(pool.map(partial(load, data_dir, args.objects), range(LOADERS)))
        latencies = measure(data_dir, args.objects, args.snapshots, args.interval)
    p99 = {saving: statistics.quantiles(times, n=100)[98] for saving, times in latencies.items()}
    for saving, times in latencies.items():
        spread = f"p50 {statistics.median(times):.2f}, p99 {p99[saving]:.2f}, max {max(times):.1f} ms"
        print(f"{'during' if saving else 'between'} snapshots: {len(times)} writes in {sum(times) / 1e3:.0f} s, {spread}")
    print(f"ratio of the p99: {p99[True] / p99[False]:.2f}")
    sys.exit(p99[True] > 2 * p99[False])


if __name__ == "__main__":
    main()
