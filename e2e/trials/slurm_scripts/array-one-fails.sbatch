#!/bin/bash
#SBATCH --array=1-3
# Under Slurm: FAILED
[ "$SLURM_ARRAY_TASK_ID" != 2 ] && touch "done-$SLURM_ARRAY_TASK_ID"
