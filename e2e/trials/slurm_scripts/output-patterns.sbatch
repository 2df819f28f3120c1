#!/bin/bash
#SBATCH --job-name="two words"
#SBATCH --output=%x.%j.%u.%N.100%%.out
#SBATCH --error=%J-%n-%t.err
echo result
echo warning >&2
