#!/bin/bash
#SBATCH --job-name=stage
set -euo pipefail
work=$TMPDIR/$USER-$SLURM_JOB_ID
mkdir "$work"
trap 'rm -r "$work"' EXIT
cp "$SLURM_SUBMIT_DIR/inputs/samples.txt" "$work"
cd "$work"
sort samples.txt > sorted
cp sorted "$SLURM_SUBMIT_DIR/sorted-$SLURM_JOB_NAME-$SLURM_JOBID"
