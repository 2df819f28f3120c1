#!/bin/bash
#SBATCH -n 2
sh inputs/step.sh
echo finished
