#!/bin/bash
#SBATCH --gres=gpu:a100:2
#SBATCH --cpus-per-gpu=2
echo "${SLURM_GPUS-unset} $SLURM_GPUS_ON_NODE $SLURM_CPUS_ON_NODE ${SLURM_CPUS_PER_TASK-unset}" > counts
