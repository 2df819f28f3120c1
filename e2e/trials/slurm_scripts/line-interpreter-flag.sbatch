#!/bin/bash -e
# Under Slurm: FAILED
false
touch continued
