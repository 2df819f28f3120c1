#!/bin/bash
#SBATCH --nodes=1
#SBATCH --ntasks-per-node=2
#SBATCH --mem=3G
srun "$LAB_PYTHON" inputs/fit.py 2 > /dev/null 2>&1
