#!/bin/bash
#SBATCH --nodes=1
#SBATCH --cpus-per-task=2
#SBATCH --mem=3G
head=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun "${LAB_PYTHON%/*}/torchrun" --nnodes "$SLURM_NNODES" --nproc-per-node 2 \
  --rdzv-id "$SLURM_JOB_ID" --rdzv-backend c10d --rdzv-endpoint "$head:29500" inputs/all_reduce.py > /dev/null 2>&1
