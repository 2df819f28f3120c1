#!/bin/bash
#SBATCH --export=PROJECT,SEED=7
echo "$PROJECT $SEED ${SCRATCH-unset} $HOME" > seen
export STAGE=align
srun /bin/sh -c 'echo "$PROJECT $SEED ${STAGE-unset}"' > narrowed
srun --export=ALL sh -c 'echo "$PROJECT $SEED ${STAGE-unset}"' > widened
