#!/bin/bash
#SBATCH --chdir=inputs
#SBATCH --output=here.out
echo "$PWD from $SLURM_SUBMIT_DIR"
