#!/bin/bash
# Under Slurm: FAILED
set -e
echo before > progress
grep -q kidney inputs/samples.txt
echo after > progress
