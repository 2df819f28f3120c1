#!/bin/bash
#SBATCH --export=ALL,SEED=7,PROJECT=other
env -0 > job.env
