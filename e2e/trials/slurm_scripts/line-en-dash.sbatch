#!/bin/bash
#SBATCH –-ntasks=2
# Under Slurm: REFUSED
touch ran
