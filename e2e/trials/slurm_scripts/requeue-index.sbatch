#!/bin/bash
#SBATCH --array=1-2
#SBATCH --output=%a.out
echo "run ${SLURM_RESTART_COUNT:-0}" | tee -a "runs-$SLURM_ARRAY_TASK_ID"
if [ "$SLURM_ARRAY_TASK_ID-$SLURM_RESTART_COUNT" = 2- ]; then
  scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"
  sleep 60
  touch not-stopped
fi
