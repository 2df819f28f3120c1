#!/bin/bash
#SBATCH --export=NONE
echo "${PROJECT-unset} ${SCRATCH-unset} $HOME $USER $SLURM_EXPORT_ENV" > seen
export STAGE=align
srun /bin/sh -c 'echo "${STAGE-unset}"' > narrowed
unset SLURM_EXPORT_ENV
srun sh -c 'echo "${STAGE-unset}"' > widened
