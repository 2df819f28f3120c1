#!/bin/bash
#SBATCH --cpus-per-task=2
# Under Slurm: FAILED
mpirun -np 2 python3 inputs/mpi_sum.py > /dev/null 2>&1
