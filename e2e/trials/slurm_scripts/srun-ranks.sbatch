#!/bin/bash
#SBATCH --ntasks=3
#SBATCH --cpus-per-task=2
srun bash -c 'env -0 > "all-$SLURM_PROCID.env"'
srun -n 1 -c 2 bash -c 'env -0 > one.env'
