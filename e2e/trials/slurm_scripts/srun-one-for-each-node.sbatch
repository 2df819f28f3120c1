#!/bin/bash
#SBATCH --nodes=1
#SBATCH --ntasks-per-node=3
srun --ntasks="$SLURM_NNODES" --ntasks-per-node=1 echo task > with-total
srun --ntasks-per-node=1 echo task > without-total
