#!/bin/bash
#SBATCH -n 2
exec srun --mpi=none --cpu-bind=none --unbuffered sh -c 'echo "$SLURM_LOCALID" > "local-$SLURM_PROCID"' 2> /dev/null
