#!/bin/bash
#SBATCH -n 2
python3 -c 'import subprocess; subprocess.run(["/usr/bin/sbatch", "-Q", "-o", "/dev/null", "--wrap", "true"], env={})'
