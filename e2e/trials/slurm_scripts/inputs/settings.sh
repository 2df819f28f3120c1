# Settings that several jobs share.
RESULTS="$SCRATCH/$PROJECT"
THREADS=$SLURM_CPUS_PER_TASK
