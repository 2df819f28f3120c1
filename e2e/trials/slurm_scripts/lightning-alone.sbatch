#!/bin/bash
#SBATCH --cpus-per-task=2
#SBATCH --mem=3G
"$LAB_PYTHON" inputs/fit.py 2 > /dev/null 2>&1
