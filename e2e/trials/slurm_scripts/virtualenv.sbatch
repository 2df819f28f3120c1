#!/bin/bash
#SBATCH --mem=200
source ~/venv/bin/activate
python -c 'import sys; print(sys.prefix)' > prefix
srun python -c 'import sys; print(sys.prefix)' > prefix-in-step
