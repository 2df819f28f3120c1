#!/bin/bash
echo "state: $(squeue -h -j "$SLURM_JOB_ID" -o %T 2> /dev/null)" > state
