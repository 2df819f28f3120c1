#!/bin/bash
#SBATCH --requeue
#SBATCH --output=runs.out
#SBATCH --open-mode=append
echo "run ${SLURM_RESTART_COUNT:-0}"
echo "$SLURM_JOB_ID" >> "ids-$SLURM_JOB_ID"
if [ -z "$SLURM_RESTART_COUNT" ]; then
  scontrol requeue "$SLURM_JOB_ID"
  exit 0
fi
touch finished
