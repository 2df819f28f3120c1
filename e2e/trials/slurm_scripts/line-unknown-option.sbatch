#!/bin/bash
#SBATCH --cpu-per-task=2
# Under Slurm: REFUSED
touch ran
