#!/usr/bin/env python3
#SBATCH --cpus-per-task=3
import os
from multiprocessing import Pool

workers = int(os.environ.get("SLURM_CPUS_PER_TASK", 1))
with Pool(workers) as pool:
    print(workers, sum(pool.map(abs, range(10))), os.environ["PROJECT"])
