#!/bin/bash
#SBATCH -c 2
# An empty variable would make the last line remove the results of other jobs.
source inputs/settings.sh
mkdir -p "$RESULTS/$SLURM_JOB_ID" "$RESULTS/earlier" "$SCRATCH/other-project"
echo "$THREADS threads" | tee "$RESULTS/$SLURM_JOB_ID/partial" "$RESULTS/earlier/result" > result
rm -r "$RESULTS/$SLURM_JOB_ID"
