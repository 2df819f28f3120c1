#!/bin/bash
#SBATCH --output=logs/%j.out
# Under Slurm: FAILED
mkdir -p logs
