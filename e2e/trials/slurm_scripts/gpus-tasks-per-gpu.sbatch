#!/bin/bash
#SBATCH --gpus=2
#SBATCH --ntasks-per-gpu=2
echo "$SLURM_NTASKS $SLURM_CPUS_ON_NODE" > counts
