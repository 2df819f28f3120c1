#!/bin/sh
srun sh -c 'echo "rank $SLURM_PROCID of $SLURM_NTASKS" > "called-$SLURM_PROCID"'
