#!/bin/bash
#SBATCH --cpus-per-task=4
count() { "$@" echo task | wc -l; }
count srun
count srun -c 2 > by-cpus
count srun -n 4 -c 1 > by-tasks
count env SLURM_NTASKS=3 srun -c 1 > by-variable
count srun --ntasks-per-node=2 -c 1 > by-node
