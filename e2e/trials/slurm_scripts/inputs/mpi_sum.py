"""Sums the ranks with MPI."""
from pathlib import Path

from mpi4py import MPI

world = MPI.COMM_WORLD
Path(f"sum-{world.rank}").write_text(f"{world.allreduce(world.rank + 1)} from {world.size} ranks\n")
