#!/bin/bash
#SBATCH -N 1
#SBATCH --ntasks-per-node=2
env -0 > job.env
