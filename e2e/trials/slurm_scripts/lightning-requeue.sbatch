#!/bin/bash
#SBATCH --ntasks-per-node=1
#SBATCH --mem=2G
#SBATCH --time=2
#SBATCH --signal=SIGUSR1@40
srun "$LAB_PYTHON" inputs/fit.py 1 slowly > /dev/null 2>&1 && [ -e resumed ] && rm -r checkpoints
