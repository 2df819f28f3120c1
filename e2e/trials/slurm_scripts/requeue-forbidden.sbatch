#!/bin/bash
#SBATCH --no-requeue
echo run >> runs
[ "$SLURM_RESTART_COUNT" ] || scontrol requeue "$SLURM_JOB_ID" 2> /dev/null || touch refused
