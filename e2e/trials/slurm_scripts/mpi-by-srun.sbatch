#!/bin/bash
#SBATCH --ntasks=2
srun --mpi=pmix python3 inputs/mpi_sum.py
