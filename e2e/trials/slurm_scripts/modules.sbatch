#!/bin/bash
#SBATCH --time=5
module load aligner/2.1
echo "$LOADEDMODULES" > loaded
own-tool > tool
