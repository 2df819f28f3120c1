#!/bin/bash
#SBATCH --mincpus=3
echo "$SLURM_CPUS_ON_NODE $SLURM_TASKS_PER_NODE" > counts
