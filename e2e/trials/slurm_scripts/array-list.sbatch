#!/bin/bash
#SBATCH --array=1,3,5
#SBATCH --ntasks=2
echo "$SLURM_ARRAY_TASK_MIN $SLURM_ARRAY_TASK_MAX $SLURM_ARRAY_TASK_STEP"
srun sh -c 'touch "index-$SLURM_ARRAY_TASK_ID-rank-$SLURM_PROCID"'
