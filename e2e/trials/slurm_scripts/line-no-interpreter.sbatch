#SBATCH --ntasks=1
# Under Slurm: REFUSED
touch ran
