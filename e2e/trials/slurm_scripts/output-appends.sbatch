#!/bin/bash
#SBATCH --output=inputs/samples.txt
#SBATCH --open-mode=append
echo kidney
