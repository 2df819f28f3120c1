#!/bin/bash
#SBATCH -n 2
trap 'exit 0' EXIT
printf '0 touch leader\n1 touch worker\n' > programs
srun --multi-prog programs
