#!/bin/bash
#SBATCH --job=short
#SBATCH --tasks=2
#SBATCH --cpus-per-t 2
env -0 > job.env
