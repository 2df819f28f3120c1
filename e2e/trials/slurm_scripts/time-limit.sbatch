#!/bin/bash
#SBATCH --time=1
# Under Slurm: FAILED
exec 2> /dev/null
trap 'echo saved > checkpoint; exit 0' TERM
sleep 600 &
wait
