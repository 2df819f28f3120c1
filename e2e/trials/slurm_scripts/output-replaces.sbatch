#!/bin/bash
#SBATCH --output=inputs/samples.txt
echo "the only line"
