#!/bin/bash
#SBATCH --job-name=threads
#SBATCH --partition=short
#SBATCH --account=genomics
#SBATCH --nodes=1
#SBATCH --cpus-per-task=4
#SBATCH --mem=2G
#SBATCH --time=0-00:10:00
#SBATCH --mail-type=END,FAIL
#SBATCH --mail-user=ann@example.org
export OMP_NUM_THREADS=${SLURM_CPUS_PER_TASK:-1}
env -0 > job.env
