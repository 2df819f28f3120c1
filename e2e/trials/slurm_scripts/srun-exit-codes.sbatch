#!/bin/bash
#SBATCH -n 3
srun sh -c 'touch "ran-$SLURM_PROCID"; exit $((SLURM_PROCID * 2))' 2> /dev/null
echo $? > highest
srun --kill-on-bad-exit=1 sh -c '[ $SLURM_PROCID = 0 ] && exit 1; sleep 60; touch survived' 2> /dev/null || touch stopped
