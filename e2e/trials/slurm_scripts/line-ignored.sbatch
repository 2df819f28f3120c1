#!/bin/bash
# SBATCH --ntasks=2
##SBATCH --array=1-2
  #SBATCH --job-name=indented
#SBATCH --cpus-per-task=3
#SBATCH --cpus-per-task=2
set -u
#SBATCH --mem=100
env -0 > job.env
