#!/bin/bash
#SBATCH -n 2
srun -n 4 sh -c 'touch "rank-$SLURM_PROCID"' || echo "no step"
