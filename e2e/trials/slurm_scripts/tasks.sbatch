#!/bin/bash
#SBATCH -J tasks -n 3 -c 2   # six CPUs in all
#SBATCH --mem-per-cpu 100M
env -0 > job.env
