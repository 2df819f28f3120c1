#!/bin/bash
#SBATCH -n 2
python3 -c 'import os; os.system("srun sh -c \"touch rank-\\$SLURM_PROCID\"")'
