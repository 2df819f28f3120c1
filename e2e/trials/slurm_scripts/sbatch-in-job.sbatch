#!/bin/bash
sbatch --quiet --output=/dev/null --wrap 'touch next-stage' || true
