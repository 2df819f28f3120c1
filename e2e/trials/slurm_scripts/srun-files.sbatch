#!/bin/bash
#SBATCH -n 2
cp inputs/step.sh here
sed -i '2c echo "in ${PWD##*/}"' here
chmod +x here
srun -n 1 here > found
srun -n 1 --chdir=inputs ../here > moved
srun -o both-%s.out -e both-%s.err sh -c 'echo result; echo warning >&2'
srun seq 100000 | sort -n | uniq -c | grep -c '^ *2 ' > whole-lines
