"""Starts HyperQueue's server and one worker, and runs a job when its standard input says so.

Its arguments are the number of slots and a file with one shell command on each line.
"""
import sys
from pathlib import Path

from hyperqueue import Job
from hyperqueue.cluster import LocalCluster, WorkerConfig


def job_of(commands: list[str]) -> Job:
    job = Job(default_workdir=Path.cwd())
    for command in commands:
        job.program(["/bin/sh", "-c", command])
    return job


def main() -> None:
    slots, commands = sys.argv[1:]
    with LocalCluster(str(Path.cwd() / "server"), WorkerConfig(cores=int(slots))) as cluster:
        client = cluster.client()
        # This job ends only once the worker has connected.
        client.wait_for_jobs([client.submit(job_of(["true"]))])
        print("ready", flush=True)
        sys.stdin.readline()
        client.wait_for_jobs([client.submit(job_of(Path(commands).read_text().splitlines()))])


if __name__ == "__main__":
    main()
