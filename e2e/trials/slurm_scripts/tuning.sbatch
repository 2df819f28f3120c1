#!/bin/bash
#SBATCH --ntasks=2
#SBATCH --hint=nomultithread
#SBATCH --distribution=block:block
#SBATCH --ntasks-per-core=1
#SBATCH --open-mode=truncate
env -0 > job.env
