#!/bin/bash
#SBATCH --time=1
#SBATCH --signal=B:USR1@20
trap 'echo saved > checkpoint; sleep 2; exit 0' USR1
python3 inputs/wait_for_signal.py child &
wait
