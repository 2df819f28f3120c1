#!/bin/bash -l
#SBATCH -n 2
# Debian's /etc/profile replaces PATH.
srun sh -c 'touch "rank-$SLURM_PROCID"'
echo finished
