#!/bin/bash
#SBATCH --nodes=1
scontrol show hostnames "$SLURM_JOB_NODELIST" > hosts
scontrol show hostnames >> hosts
getent hosts "$(head -n 1 hosts)" > address
