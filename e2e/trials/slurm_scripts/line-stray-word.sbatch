#!/bin/bash
#SBATCH --mem=4 G
# Under Slurm: REFUSED
touch ran
