#!/bin/bash
#SBATCH --nodes=1
#SBATCH --ntasks=3
mpirun python3 inputs/mpi_sum.py
