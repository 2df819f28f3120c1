#!/bin/bash
#SBATCH --ntasks=2
#SBATCH --gpus=2
printenv SLURM_GPUS SLURM_GPUS_ON_NODE > counts
srun sh -c 'echo "$CUDA_VISIBLE_DEVICES" | tr , "\n" | wc -l > "cards-$SLURM_PROCID"'
