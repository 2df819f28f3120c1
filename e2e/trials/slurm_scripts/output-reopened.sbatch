#!/bin/bash
#SBATCH --output=job.out
#SBATCH --open-mode=append
echo first
echo second >> job.out
echo third >> /dev/stdout
cp job.out in-order
