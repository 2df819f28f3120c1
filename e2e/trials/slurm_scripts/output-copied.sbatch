#!/bin/bash
#SBATCH --output=job.out
mkdir results
for n in 1 2 3 4 5; do
  seq 1000
  wc -l < job.out >> results/lines
done
