#!/bin/bash
#SBATCH --time=1
#SBATCH --ntasks=2
#SBATCH --signal=SIGUSR1@20
trap 'touch shell' USR1
python3 inputs/wait_for_signal.py child &
srun sh -c 'exec python3 inputs/wait_for_signal.py "checkpoint-$SLURM_PROCID"'
echo "srun ended with $?"
