#!/bin/bash
#SBATCH --ntasks=2
#SBATCH --gpus=2
for n in 1 2; do
  srun --ntasks=1 --gpus=1 --exact sh -c 'echo "$CUDA_VISIBLE_DEVICES"; sleep 3' >> cards &
done
wait
sort -u cards | grep -cv , > steps-with-own-card
rm cards
