#!/bin/bash
#SBATCH --array=1-4%2
sample=$(sed -n "${SLURM_ARRAY_TASK_ID}p" inputs/samples.txt)
echo "$SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT: $sample" | tee "$sample.txt"
