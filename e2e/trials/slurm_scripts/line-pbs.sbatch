#!/bin/bash
#PBS -N converted
#PBS -t 1-2
touch "$SLURM_JOB_NAME-$SLURM_ARRAY_TASK_ID"
