#!/bin/bash
#SBATCH --ntasks=2
# Each step takes one of two directories, so a third step at the same time would find none.
for n in 1 2 3 4 5; do
  srun --ntasks=1 --exclusive sh -c '
    for slot in a b none; do mkdir $slot 2> /dev/null && break; done
    [ $slot = none ] && touch overcommitted
    sleep 1; echo "$SLURM_NTASKS" > "part-$0"; rmdir $slot' $n &
done
wait
cat part-* > all
