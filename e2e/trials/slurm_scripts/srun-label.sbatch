#!/bin/bash
#SBATCH -n 2
srun -l sh -c 'echo "rank $SLURM_PROCID"; printf unfinished'
echo shared | srun --label cat
srun --output=task-%t.out sh -c 'echo "rank $SLURM_PROCID"'
