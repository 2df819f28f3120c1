#!/bin/bash
#SBATCH --ntasks=2
# Under Slurm: FAILED
# The ranks cannot find each other. Each must not compute alone.
srun python3 inputs/mpi_sum.py > /dev/null 2>&1
