#!/bin/bash
#SBATCH -n 2
srun bash -c 'trap "touch saved-$SLURM_PROCID; exit 0" USR1; touch ready-$SLURM_PROCID; for n in {1..100}; do sleep 0.2; done 2> /dev/null' &
until [ -e ready-0 ] && [ -e ready-1 ]; do sleep 0.1; done
kill -USR1 $!
wait $!
echo "srun ended with $?"
