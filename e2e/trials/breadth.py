#!/usr/bin/env python3
"""Times everyday operations as a tenant's user, at a usual size and at ten times that, and ranks them. Needs root.

The interfaces are `stoa`, kubectl, the API, the Mesos APIs, the console's routes and the Python library. Each size has
a new cluster with one server and one real agent. The large size has 10,000 Pods on 1,000 simulated agents.
Names, labels, contents and the choice of objects are drawn from the seed.

Run this with an interpreter that has the dependencies of `stoa-framework`, with kubectl on the PATH and `stoa-e2e`
beside the binary. The exit code is 1 if an operation has failed.
"""
import argparse
import json
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import NamedTuple

import breadth_objects
import breadth_work
from breadth_run import (
    FAR,
    LARGE,
    PEER,
    USUAL,
    Cost,
    OperationError,
    Run,
    on_peer,
    on_stoa,
)

SECTIONS: dict[str, Callable[[Run], None]] = {
    section.__name__: section
    for section in (
        breadth_work.streams,
        breadth_work.batch,
        breadth_work.schedulers,
        breadth_objects.files,
        breadth_objects.pods,
    )
}
PEER_SECTIONS = "files", "pods"
RANKED = 10
# Below this, the start of a process and the server's idle work hide how an operation grows.
CPU_FLOOR_S = 0.05


class Row(NamedTuple):
    operation: str
    usual: Cost
    large: Cost

    def growth(self) -> float:
        return self.large.cpu_s() / max(self.usual.cpu_s(), CPU_FLOOR_S)


def measure(args: argparse.Namespace) -> tuple[list[Row], list[str]]:
    """Returns the medians of all rounds, and the failures."""
    costs: dict[str, dict[int, list[Cost]]] = defaultdict(lambda: defaultdict(list))
    failures = []
    for seed in range(args.seed, args.seed + args.rounds):
        for factor in USUAL, LARGE:
            systems = [(on_stoa(args, factor, seed), args.sections)]
            if args.peer:
                systems.append((on_peer(args, factor, seed), [name for name in args.sections if name in PEER_SECTIONS]))
            for system, sections in systems:
                with system as run:
                    for name in sections:
                        try:
                            SECTIONS[name](run)
                        except OperationError as error:
                            run.failures.append(f"x{factor} the rest of {name}: {error}")
                for operation, cost in run.costs.items():
                    costs[operation][factor].append(cost)
                failures += run.failures

    def middle(rounds: list[Cost]) -> Cost:
        return Cost(*map(median, zip(*rounds, strict=True)))

    complete = {operation: sizes for operation, sizes in costs.items() if sizes[USUAL] and sizes[LARGE]}
    return [Row(operation, middle(sizes[USUAL]), middle(sizes[LARGE])) for operation, sizes in complete.items()], failures


def print_table(rows: list[Row]) -> None:
    width = max(len(row.operation) for row in rows)
    columns = "  wall client server  agent     MB"
    print(f"{'seconds, and the memory of the client':{width}} | {columns} | {columns} | growth")
    for row in rows:
        usual, large = (" ".join(f"{value:6.2f}" for value in cost) for cost in (row.usual, row.large))
        print(f"{row.operation:{width}} | {usual} | {large} | {row.growth():6.1f}")


def print_ranking(title: str, values: dict[str, float]) -> None:
    if values:
        print(f"\n{title}")
    for place, operation in enumerate(sorted(values, key=values.__getitem__, reverse=True)[:RANKED], 1):
        print(f"{place:2}. {values[operation]:7.2f}  {operation}")


def print_rankings(rows: list[Row]) -> None:
    own = [row for row in rows if not row.operation.startswith(PEER)]
    wall = {row.operation: row.large.wall_s for row in rows}
    print_ranking("Growth of CPU time for ten times the size", {row.operation: row.growth() for row in own})
    near = [row for row in own if not row.operation.endswith(FAR)]
    print_ranking("Seconds at the large size", {row.operation: row.large.wall_s for row in near})
    added = {name: wall[name + FAR] - wall[name] for name in wall if name + FAR in wall}
    print_ranking("Seconds that 20 ms of round trip add at the large size", added)
    memory = {row.operation: row.large.client_mb for row in near if row.operation.startswith("stoa ")}
    print_ranking("MB of the client at the large size", memory)

    by_operation = {row.operation: row for row in rows}
    shares = {}
    for row in near:
        if peer := by_operation.get(row.operation.replace("stoa", PEER, 1) if row.operation.startswith("stoa ") else ""):
            shares[row.operation] = max(row.usual.wall_s / peer.usual.wall_s, row.large.wall_s / peer.large.wall_s)
    print_ranking("Share of kubectl's time on Kubernetes, at the worse size", shares)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa", type=Path, help="the binary")
    parser.add_argument("--sections", nargs="+", choices=SECTIONS, default=list(SECTIONS))
    parser.add_argument("--seed", type=int, default=1, help="of the first round")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--scale", type=float, default=1, help="multiplies both sizes")
    parser.add_argument("--timeout", type=float, default=120, help="of each operation, in seconds")
    parser.add_argument("--peer", type=Path, metavar="KUBECONFIG", help="a Kubernetes control plane to compare with")
    parser.add_argument("--no-kubectl", action="store_true", help="do not time kubectl on Stoa")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also save the rows")
    args = parser.parse_args()

    rows, failures = measure(args)
    if args.json:
        args.json.write_text(json.dumps([row._asdict() for row in rows]))
    if rows:
        print_table(rows)
        print_rankings(rows)
    if failures:
        sys.exit("\n".join(["\nFailed:", *failures]))


if __name__ == "__main__":
    main()
