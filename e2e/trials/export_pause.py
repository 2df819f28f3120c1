#!/usr/bin/env python3
"""Measures the longest write to a claim of 4Gi during its export, with 2 GiB of data and after their deletion.

A writer changes up to 50 scattered pages of one file a second, in turn with write, O_DIRECT and mmap. It syncs each, and
restores the file's modification time. The command fails unless each archive has exactly the writes up to one moment.
It needs root, and 7 GB in TMPDIR, whose file system is the one that is measured.
"""
import argparse
import mmap
import os
import subprocess
import sys
import tarfile
import threading
import time
from pathlib import Path

from local_cluster import Cluster, local_cluster, wait

PAGE = mmap.PAGESIZE
STRIDE = 7919  # A prime, so that no page is written twice.


def mark(number: int) -> bytes:
    return f"write {number}".encode().ljust(PAGE)


class Writer(threading.Thread):
    def __init__(self, table: Path) -> None:
        super().__init__(daemon=True)
        self.table = table
        self.size = table.stat().st_size
        self.latencies: list[float] = []
        self.stopping = threading.Event()

    def offset(self, number: int) -> int:
        return number * STRIDE * PAGE % self.size

    def run(self) -> None:
        buffered = os.open(self.table, os.O_RDWR)
        direct = os.open(self.table, os.O_RDWR | os.O_DIRECT)
        with mmap.mmap(buffered, 0) as mapped, mmap.mmap(-1, PAGE) as aligned:
            while not self.stopping.wait(0.02):
                number = len(self.latencies)
                offset = self.offset(number)
                aligned[:] = mark(number)
                began = time.monotonic()
                if number % 3 == 0:
                    # Unlike an assignment, this lets other threads run while the page fault waits.
                    with memoryview(mapped) as view, open(os.memfd_create("page"), "r+b", 0) as source:
                        source.write(aligned)
                        os.preadv(source.fileno(), [view[offset:offset + PAGE]], 0)
                else:
                    os.pwrite(direct if number % 3 == 1 else buffered, aligned, offset)
                os.fdatasync(buffered)
                os.utime(buffered, (0, 0))
                self.latencies.append(time.monotonic() - began)
        os.close(buffered)
        os.close(direct)


def mount_claim(cluster: Cluster) -> Path:
    """Starts a Pod with the claim, and returns the claim's directory on the host."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "4Gi"}}}
    main = {"name": "main", "command": ["sleep", "9999"], "volumeMounts": [{"name": "v", "mountPath": "data"}]}
    volume = {"name": "v", "persistentVolumeClaim": {"claimName": "db"}}
    pod = {"runtimeClassName": "process", "containers": [main], "volumes": [volume]}
    for kind, spec in [("PersistentVolumeClaim", claim), ("Pod", pod)]:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": "db"}, "spec": spec}
        cluster.stoa("apply", "-f", "-", manifest=manifest)
    wait(lambda: cluster.stoa("get", "pod/db", "-o", "jsonpath={.status.phase}") == "Running")
    return next(cluster.directory.glob("*/a1/persistent/*/root/data"))


def export(cluster: Cluster, writer: Writer) -> list[int]:
    """Returns the numbers of the writes that the archive has."""
    found = []
    command = [cluster.binary, "claim", "export", "db"]
    with subprocess.Popen(command, cwd=cluster.directory, stdout=subprocess.PIPE) as process:
        with tarfile.open(fileobj=process.stdout, mode="r|", bufsize=1 << 16) as archive:
            table = archive.extractfile(next(entry for entry in archive if entry.name.endswith("table")))
            assert table
            for offset in range(0, writer.size, PAGE):
                page = table.read(PAGE)
                if page.startswith(b"write ") and writer.offset(int(page[6:])) == offset:
                    found.append(int(page[6:]))
                elif page != b"x" * PAGE:
                    sys.exit(f"the page at {offset} is damaged")
        process.communicate()
    if process.returncode:
        sys.exit("the export failed")
    return sorted(found)


def measure(cluster: Cluster, table: Path, mib: int, title: str) -> None:
    with table.open("wb") as file:
        file.writelines(b"x" * (1 << 20) for _ in range(mib))
        os.fsync(file)
    writer = Writer(table)
    writer.start()
    wait(lambda: len(writer.latencies) >= 200)
    before = len(writer.latencies)
    began = time.monotonic()
    try:
        found = export(cluster, writer)
    finally:
        writer.stopping.set()
        writer.join()
    table.unlink()
    if len(found) < before or found != list(range(len(found))):
        sys.exit(f"{title}: the archive lacks a write")
    print(f"{title}: longest write {max(writer.latencies[before:]):.2f} s",
          f"({max(writer.latencies[:before]):.2f} s before the export), export {time.monotonic() - began:.0f} s,",
          f"consistent with {len(found) - before} writes since its start", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa", nargs="+")
    for stoa in parser.parse_args().stoa:
        with local_cluster(stoa, "--agents", "1") as cluster:
            table = mount_claim(cluster) / "table"
            measure(cluster, table, 2048, f"{stoa}, 2 GiB")
            measure(cluster, table, 32, f"{stoa}, deleted")


if __name__ == "__main__":
    main()
