#!/bin/bash
export PATH=/usr/bin:/bin
sbatch --quiet --output=/dev/null --wrap 'touch next-stage' || true
