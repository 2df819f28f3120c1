#!/bin/bash
#SBATCH --array=0-10:4
#SBATCH -J sweep
#SBATCH -o %x-%A_%3a.out
#SBATCH -e %x-%A_%3a.err
env -0 > "$SLURM_ARRAY_TASK_ID.env"
seq "$SLURM_ARRAY_TASK_ID" $((SLURM_ARRAY_TASK_ID + SLURM_ARRAY_TASK_STEP - 1))
echo "last is $SLURM_ARRAY_TASK_MAX" >&2
