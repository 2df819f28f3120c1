#!/bin/bash
#SBATCH --ntasks=2
#SBATCH --gpus-per-task=1
printenv SLURM_GPUS_PER_TASK SLURM_GPUS_ON_NODE > counts
srun printenv CUDA_VISIBLE_DEVICES | sort -u | grep -cv , > tasks-with-own-card
