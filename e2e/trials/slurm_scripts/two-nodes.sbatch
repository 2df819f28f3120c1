#!/bin/bash
#SBATCH --partition=wide
#SBATCH --nodes=2
srun sh -c 'touch "node-$SLURM_NODEID"'
